# The public API. `internal` has formats that applications must not use.
version: v2
modules:
  - path: .
    excludes:
      - internal
lint:
  use:
    - STANDARD

# Builds everything in containers (needs registry access): docker build -f deploy/Dockerfile -t rookery:dev .
# `./dev image` makes the same image from a binary that was built on the host, and needs no registry.

FROM node:22-bookworm-slim AS editor
COPY node/studio /studio
RUN /studio/bundle /tmp/studio /editor.js

FROM rust:1.95-bookworm AS build
RUN apt-get update && apt-get install -y --no-install-recommends clang-14 libclang-14-dev g++ && rm -rf /var/lib/apt/lists/*
WORKDIR /source
COPY . .
COPY --from=editor /editor.js /editor.js
ENV ROOKERY_EDITOR_BUNDLE=/editor.js
# The static libstdc++ must come first, alone in its folder: with the shared one beside it the program links and crashes.
RUN mkdir /libstdc++ && cp "$(g++ -print-file-name=libstdc++.a)" /libstdc++/ \
 && target="$(uname -m)-unknown-linux-gnu" \
 && CC=clang-14 CXX=clang++-14 RUSTFLAGS="-C target-feature=+crt-static -L native=/libstdc++" \
    cargo build --locked --release -p rookery --target "$target" \
 && mkdir -p /image && cp "target/$target/release/rookery" /image/
# Only folders below the copied one keep their mode.
RUN for folder in etc/rookery var/lib/rookery var/backups/rookery setup/ca setup/admin setup/n1 setup/n2 setup/n3; do \
      mkdir -p "/rootfs/$folder" && chmod 0700 "/rootfs/$folder"; done

FROM scratch
COPY --from=build /image/rookery /rookery
# Empty folders: a named volume inherits owner and mode from its mount point, and the node requires mode 0700.
COPY --from=build --chown=65532:65532 /rootfs/ /
USER 65532:65532
ENV ROOKERY_CONFIG_FILE=/etc/rookery/rookery.toml
EXPOSE 7443 7444
HEALTHCHECK --interval=3s --timeout=5s --start-period=30s --retries=5 CMD ["/rookery", "health"]
ENTRYPOINT ["/rookery"]
CMD ["start"]

"""Runs schemathesis against the HTTP API of a node, in a folder with the unpacked package of `alice`.

Usage: fuzz_http.py ADDRESS EXAMPLES_PER_RESOURCE EXAMPLES_PER_RPC
"""

import re
import sys

import schemathesis
from schemathesis.cli import schemathesis as command_line

CHECKS = (
    "not_a_server_error,status_code_conformance,content_type_conformance,"
    "response_headers_conformance,response_schema_conformance"
)
CONDITIONS = ("If-Match", "If-None-Match", "If-Range", "Last-Event-ID")
VALID_BODIES = {
    "/v1/databases/{database}/query": {"query": "from @all_docs"},
    "/v1/databases/{database}/batch": {"writes": [{"id": "a", "put": {"json": {}}}]},
}


@schemathesis.hook
def before_call(_context, case, _kwargs):
    """Directs the requests at things that exist. Random names would get nothing but refusals."""
    path = case.path_parameters or {}
    if "database" in path:
        path["database"] = "shop"
    if isinstance(case.body, dict) and case.path.startswith("/v1/rpc/rookery.document."):
        case.body["database"] = "shop"
    if case.path.endswith("/changes"):
        case.query = {**(case.query or {}), "until_current": "true"}  # The stream would not end.
    if isinstance(case.body, dict) and len(case.body) % 2 == 1 and case.path in VALID_BODIES:
        case.body = VALID_BODIES[case.path]
    if "id" in path and len(str(path["id"])) % 2 == 1 and case.method != "DELETE":
        path.update({name: "planted" for name in ("id", "name") if name in path})
        case.query = {}
        for name in CONDITIONS:
            (case.headers or {}).pop(name, None)
    for name, value in list((case.headers or {}).items()):
        if re.search(r"[\x00-\x1f\x7f]", str(value)):  # Malformed HTTP never reaches the API.
            del case.headers[name]


def main():
    address, per_resource, per_rpc = sys.argv[1:]
    with open("schemathesis.toml", "w", encoding="utf-8") as configuration:
        configuration.write(
            f"generation.max-examples = {per_rpc}\n"
            f'[[operations]]\ninclude-tag = "Resources"\ngeneration.max-examples = {per_resource}\n'
        )
    options = {
        "--tls-verify": "ca.crt",
        "--request-cert": "alice.crt",
        "--request-cert-key": "alice.key",
        "--checks": CHECKS,
        "--phases": "fuzzing",
        "--seed": "1",
        "--generation-database": "none",
        "--suppress-health-check": "all",
        "--request-timeout": "60",
        "--warnings": "off",
    }
    arguments = [f"{name}={value}" for name, value in options.items()]
    command_line(["run", f"https://{address}/v1/openapi.json", "--no-shrink", "--no-color", *arguments])


if __name__ == "__main__":
    main()

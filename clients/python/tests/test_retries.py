"""Tests of the rules for retries and for choosing a node."""

import math
import pickle
import unittest
import uuid

from google.rpc import error_details_pb2, status_pb2  # type: ignore[import-untyped]
from grpc import StatusCode

from rookery import errors
from rookery._nodes import Nodes, Route
from rookery._retry import Attempts, Failure, backoff, classify, timed_out
from rookery._rpc import new_request_id, rpc_of
from rookery._settings import Settings
from rookery.proto.document.v1.document_pb2 import PutDocumentRequest
from rookery.proto.security.v1.security_pb2 import GenerateCertificateRequest


def response(code: StatusCode, reason: str, retry_seconds: int | None = None) -> Failure:
    status = status_pb2.Status()
    status.details.add().Pack(error_details_pb2.ErrorInfo(reason=reason, metadata={"rule": "1"}))
    if retry_seconds is not None:
        status.details.add().Pack(error_details_pb2.RetryInfo(retry_delay={"seconds": retry_seconds}))
    return classify(code, "text", [("grpc-status-details-bin", status.SerializeToString())])


FAILURES = {
    "refused": classify(StatusCode.UNAVAILABLE, "failed to connect to all addresses; Connection refused", []),
    "tls": classify(StatusCode.UNAVAILABLE, "failed to connect to all addresses; CERTIFICATE_VERIFY_FAILED", []),
    "reset": classify(StatusCode.UNAVAILABLE, "Socket closed", [("grpc-status-details-bin", b"\xff")]),
    "timeout": timed_out(1),
    "passive": response(StatusCode.FAILED_PRECONDITION, "NOT_FORMED"),
    "election": response(StatusCode.UNAVAILABLE, "NO_LEADER"),
    "quorum": response(StatusCode.UNAVAILABLE, "NO_QUORUM"),
    "destination": response(StatusCode.UNAVAILABLE, "DESTINATION_REFUSED"),
    "limit": response(StatusCode.RESOURCE_EXHAUSTED, "LIMIT_EXCEEDED"),
    "conflict": response(StatusCode.ABORTED, "CONCURRENCY"),
    "denied": response(StatusCode.PERMISSION_DENIED, "A_NEW_REASON"),
}


class Retries(unittest.TestCase):
    def test_calls_end_with_the_error_that_describes_their_outcome(self) -> None:
        for call, failures, expected in [
            ("write", "a:refused b:refused a:refused", "UnavailableError"),
            ("write", "a:election b:refused a:refused", "UnavailableError NO_LEADER"),
            ("write", "a:reset b:refused a:refused", "UnknownOutcomeError"),
            ("write", "a:quorum b:election a:timeout", "UnknownOutcomeError NO_LEADER"),
            ("write", "a:timeout b:conflict", "ConcurrencyError CONCURRENCY"),
            ("write", "a:timeout b:denied", "UnknownOutcomeError A_NEW_REASON"),
            ("write", "a:limit", "LimitExceededError LIMIT_EXCEEDED"),
            ("write", "a:destination", "UnavailableError DESTINATION_REFUSED"),
            ("write", "a:tls b:tls", "TlsError"),
            ("read", "a:passive b:election b:denied", "PermissionDeniedError A_NEW_REASON"),
            ("read", "a:timeout b:timeout a:timeout", "DeadlineExceededError"),
            ("secret", "a:refused b:reset", "UnknownOutcomeError"),
        ]:
            with self.subTest(failures):
                request_id = "" if call == "read" else "id"
                attempts = Attempts(Nodes("ab"), Settings(attempts_max=3), None, request_id, call == "secret")
                made = []
                with self.assertRaises(errors.Error) as raised:
                    for name in (step[2:] for step in failures.split()):
                        made.append(f"{attempts.address}:{name}")
                        attempts.fail(FAILURES[name])
                error = raised.exception
                self.assertEqual(
                    (" ".join(made), f"{type(error).__name__} {error.reason}".strip()), (failures, expected)
                )

    def test_only_silent_nodes_are_replaced_without_a_pause(self) -> None:
        attempts = Attempts(Nodes("abc"), Settings(), None)
        self.assertEqual(attempts.fail(FAILURES["timeout"]), 0)
        self.assertEqual(attempts.fail(response(StatusCode.RESOURCE_EXHAUSTED, "RATE_LIMITED", 2)), 2)
        self.assertGreater(attempts.fail(FAILURES["timeout"]), 0)

    def test_no_pause_outlasts_the_deadline(self) -> None:
        attempts = Attempts(Nodes("a"), Settings(timeout=1), None)
        self.assertRaises(errors.UnavailableError, attempts.fail, response(StatusCode.UNAVAILABLE, "NO_LEADER", 2))

    def test_backoff_is_exponential_and_bounded(self) -> None:
        for attempt, retry_after, low, high in (
            (1, None, 0.0125, 0.025),
            (5, 0, 0.2, 0.4),
            (9999, 0, 0.5, 1),
            (1, 99, 5, 5),
        ):
            self.assertTrue(low <= backoff(attempt, retry_after) <= high)

    def test_errors_can_be_pickled_with_their_details(self) -> None:
        error = pickle.loads(pickle.dumps(FAILURES["denied"].error))
        self.assertEqual((str(error), error.metadata), ("text (A_NEW_REASON)", {"rule": "1"}))

    def test_request_ids_are_uuids(self) -> None:
        self.assertEqual(uuid.UUID(new_request_id()).version, 7)

    def test_contract_says_which_responses_are_secret(self) -> None:
        self.assertTrue(rpc_of(GenerateCertificateRequest).returns_secret)
        self.assertFalse(rpc_of(PutDocumentRequest).returns_secret)


class Routing(unittest.TestCase):
    def test_failed_nodes_come_last_even_if_preferred(self) -> None:
        nodes = Nodes("abcd")
        nodes.set_failed("b", True)
        nodes.set_failed("a", True)
        self.assertEqual(["".join(nodes.in_order(it)) for it in (None, "d", "a")], ["cdba", "dcba", "cdba"])
        nodes.set_failed("a", False)
        self.assertEqual("".join(nodes.in_order()), "acdb")

    def test_discovered_addresses_are_checked_and_bounded(self) -> None:
        nodes = Nodes(["a:1"])
        nodes.add(["", "unix:/socket", "a:1", *(f"b:{port}" for port in range(500))])
        self.assertEqual((nodes.in_order()[:2], len(nodes.in_order())), (("a:1", "b:0"), 128))

    def test_leader_is_used_after_two_responses_and_a_probe(self) -> None:
        route = Route()
        self.assertEqual([route.claim_leader_probe("a:1", False) for _ in range(3)], [False, True, False])
        route.confirm_leader("b:1")
        self.assertIsNone(route.leader)
        route.confirm_leader("a:1")
        self.assertEqual(route.leader, "a:1")

    def test_balanced_reads_skip_failed_nodes(self) -> None:
        nodes = Nodes("abcd")
        for address, seconds in zip("abcd", [3, 1, 2, math.inf], strict=True):
            nodes.set_latency(address, seconds)
        nodes.set_failed("b", True)
        self.assertEqual([nodes.balanced("round-robin") for _ in range(4)], list("acac"))
        self.assertEqual(nodes.balanced("fastest-node"), "c")

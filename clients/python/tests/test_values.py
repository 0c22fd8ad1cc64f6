"""Tests of JSON, contexts and the buffered writes of transactions."""

import io
import os
import pickle
import tempfile
import unittest
import zipfile
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from unittest import mock

import rookery
from rookery import errors, writes
from rookery._pending import Pending
from rookery.json import dumps, loads
from rookery.proto.document.v1 import document_pb2 as pb

FILES = {
    "context.toml": 'addresses = ["n1:7443", "[::1]:7443"]\ncertificate = "a.crt"\nkey = "a.key"\nca = "ca.crt"',
    "a.crt": "\ufeff-----BEGIN CERTIFICATE-----",
    "a.key": "-----BEGIN PRIVATE KEY-----secret",
    "ca.crt": "-----BEGIN CERTIFICATE-----",
}


def package(files: dict[str, str]) -> bytes:
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, text in files.items():
            archive.writestr(name, text)
    return file.getvalue()


class Json(unittest.TestCase):
    def test_numbers_keep_their_digits(self) -> None:
        for number in "1.10", "0.1234567890123456789012345678901234567890", "9007199254740993", "1E+400", "7" * 5000:
            text = f'{{"é":[{number},"{number}",{number}]}}'.encode()
            self.assertEqual(dumps(loads(text)), text)

    def test_values_without_json_are_refused(self) -> None:
        for value in float("nan"), Decimal("Infinity"), {1}, [b"{}"]:
            self.assertRaises((ValueError, TypeError), dumps, value)

    def test_document_is_a_dict_whose_metadata_survives_pickling(self) -> None:
        stored = pb.Document(id="a", json=b'{"id":1}', modified_unix_ms=1500)
        document = pickle.loads(pickle.dumps(rookery.Document(stored, loads)))
        self.assertEqual((document, document.id, document.expires), ({"id": 1}, "a", None))
        self.assertEqual(document.modified, datetime(1970, 1, 1, 0, 0, 1, 500_000, UTC))

    def test_ambiguous_arguments_are_refused(self) -> None:
        self.assertRaises(errors.InvalidArgumentError, writes.put, "a", {}, expires=datetime(2030, 1, 1))
        self.assertRaises(errors.InvalidArgumentError, writes.put, "a", {}, etag="1", exists=False)


class Contexts(unittest.TestCase):
    def test_package_is_read_and_its_key_is_not_printed(self) -> None:
        context = rookery.Context.from_package(package(FILES))
        self.assertEqual(context.addresses, ("n1:7443", "[::1]:7443"))
        self.assertEqual(context.certificate, b"-----BEGIN CERTIFICATE-----")
        self.assertNotIn("secret", repr(context))

    def test_malformed_packages_are_refused(self) -> None:
        toml = FILES["context.toml"]
        for content, message in [
            (b"text", "not a zip file"),
            (package({}), "context.toml is missing"),
            (package(FILES | {"context.toml": "="}), "line 1"),
            (package(FILES | {"context.toml": "ca = 1"}), "needs `addresses`"),
            (package(FILES | {"context.toml": toml.replace("a.key", "/etc/passwd")}), "/etc/passwd is missing"),
            (package(FILES | {"context.toml": toml.replace("n1:7443", "unix:/socket")}), "host:port"),
            (package(FILES | {"a.key": "-----BEGIN ENCRYPTED PRIVATE KEY-----"}), "no unencrypted private key"),
            (package(FILES | {"ca.crt": " " * 2**21}), "ca.crt is larger"),
        ]:
            self.assertRaisesRegex(errors.ContextError, message, rookery.Context.from_package, content)

    def test_context_of_the_command_line_has_its_session_until_it_expires(self) -> None:
        store = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.enterContext(mock.patch.dict(os.environ, {"ROOKERY_CONFIG": str(store)}, clear=True))
        self.assertRaisesRegex(errors.ContextError, "no context is selected", rookery.Context.load)
        (store / "current").write_text("ann\n")
        (store / "contexts/ann").mkdir(parents=True)
        for name, text in FILES.items():
            (store / "contexts/ann" / name).write_text(text, "utf-8")
        for expires, expected in (2**60, "t"), (1, None):
            (store / "contexts/ann/session.toml").write_text(f'token = "t"\nexpires_unix_ms = {expires}')
            self.assertEqual(rookery.Context.load().session, expected)


class Transactions(unittest.TestCase):
    def test_every_read_has_a_precondition(self) -> None:
        pending = Pending()
        for id in "written", "blind", "new/", "new/":
            pending.put(writes.put(id, {}))
        pending.delete(writes.delete("deleted"))
        reads = {"written": pb.Document(etag="1"), "read": pb.Document(etag="2"), "deleted": None}
        expected = [
            writes.put("written", {}, etag="1"),
            writes.put("blind", {}),
            writes.delete("deleted", exists=False),
            writes.check("read", etag="2"),
            *[writes.put("new/", {})] * 2,
        ]
        self.assertEqual(pending.batch(reads), expected)

    def test_later_writes_build_on_earlier_ones(self) -> None:
        pending = Pending()
        pending.put(writes.put("a", {}, collection="A"))
        pending.add_to_counter("b", "lost", 1)
        pending.delete(writes.delete("b"))
        for id in "a", "b":
            pending.put(writes.put(id, {"n": 2}))
            pending.add_to_counter("a", "sum", 2)
            pending.write_value(writes.put_value("key", id, etag=id))
        expected = [
            writes.put("a", {"n": 2}, collection="A"),
            writes.put("b", {"n": 2}, collection=""),
            writes.put_value("key", "b", etag="a"),
            writes.add_to_counter("a", "sum", 4),
        ]
        self.assertEqual(pending.batch({}), expected)

    def test_patched_document_cannot_be_read_or_patched_again(self) -> None:
        pending = Pending()
        pending.patch(writes.patch("a", {}))
        self.assertRaises(errors.InvalidArgumentError, pending.view, "a", None)
        self.assertRaises(errors.InvalidArgumentError, pending.patch, writes.patch("a", []))

"""Uploads and downloads of attachments."""

import hashlib
from typing import IO

from .._retry import Failure, Interruptions, ended, unknown_outcome
from ..errors import DataLossError, Error
from ..proto.document.v1.attachment_pb2 import PutAttachmentRequest, PutAttachmentResponse, ReadAttachmentRequest
from ..proto.document.v1.document_pb2 import Attachment
from .caller import Caller
from .transport import Stream

CHUNK_BYTES = 512 * 1024


async def upload(caller: Caller, header: PutAttachmentRequest, file: IO[bytes]) -> PutAttachmentResponse:
    """Sends the rest of a file, and starts again on another node after a failure."""
    start = file.tell() if file.seekable() else None
    interruptions = Interruptions(caller.settings)
    may_be_applied = False
    try:
        while True:
            stream, was_sent = await caller.open(header, header.database), False
            try:
                await _response(stream, caller.settings.timeout)
                was_sent = await _send(stream, file, caller.settings.timeout)
                return await _response(stream, caller.settings.timeout)
            except Failure as failure:
                may_be_applied |= was_sent and failure.is_resumable
                if start is None:
                    raise failure.error from None
                await caller.recover(stream, failure, interruptions)
                file.seek(start)
            finally:
                stream.cancel()
    except Error as error:
        raise unknown_outcome(header.request_id, error) if may_be_applied else error from None


async def _send(stream: Stream, file: IO[bytes], timeout: float) -> bool:
    """Returns whether the end of the file may have reached the node."""
    while chunk := file.read(CHUNK_BYTES):
        if not await stream.send(PutAttachmentRequest(chunk=chunk), timeout):
            return False
    await stream.send(PutAttachmentRequest(last=True), timeout)
    return True


async def _response(stream: Stream, timeout: float) -> PutAttachmentResponse:
    response: PutAttachmentResponse | None = await stream.receive(timeout)
    if response is None:
        raise ended()
    return response


async def download(caller: Caller, request: ReadAttachmentRequest, file: IO[bytes]) -> Attachment:
    """Writes an attachment to a file. Each part is a call, so the download continues after a failover."""
    digest = hashlib.sha256()
    while True:
        response = await caller.call(request)
        chunk, attachment = response.chunk, response.attachment
        digest.update(chunk)
        file.write(chunk)
        # With the hash, the node refuses to continue with another version of the file.
        request.sha256 = attachment.sha256
        request.offset += len(chunk)
        if not chunk or request.offset >= attachment.bytes:
            break
    if digest.hexdigest() != attachment.sha256:
        raise DataLossError("the download does not match the SHA-256 of the attachment; try another node")
    return attachment

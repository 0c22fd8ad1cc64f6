// Waits for long-running operations, across failures of nodes and connections.

import { type Caller, Recovery } from "./caller.js";
import { NotFoundError } from "./errors.js";
import { type Operation, OperationServiceDefinition } from "./generated/rookery/operation/v1/operation.js";
import { rpcs } from "./rpc.js";

const { watchOperation } = rpcs(OperationServiceDefinition);

/** Nodes send a message at least every 5 seconds. */
const IDLE_TIMEOUT_MS = 15_000;

export async function waitForOperation(
  caller: Caller,
  request: { database: string; id: string },
  onProgress?: (operation: Operation) => void,
): Promise<Operation> {
  let recovery = new Recovery(caller);
  let startedUnixMs: bigint | undefined;
  for (;;) {
    const stream = await caller.open(watchOperation, request, "server");
    try {
      for (;;) {
        const operation = (await stream.expect(IDLE_TIMEOUT_MS)).operation!;
        // A new database with the same name can reuse the ID.
        if ((startedUnixMs ??= operation.startedUnixMs) !== operation.startedUnixMs) {
          throw new NotFoundError("the database of the operation was deleted, and its name was reused");
        }
        recovery = new Recovery(caller);
        onProgress?.(operation);
        if (operation.endedUnixMs !== 0n) return operation;
      }
    } catch (thrown) {
      await recovery.after(thrown, stream);
    } finally {
      stream.cancel();
    }
  }
}

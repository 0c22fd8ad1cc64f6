// Turns any generated service definition into methods with the routing, retries and errors of the client.

import type { Caller, CallOptions, WriteOptions } from "./caller.js";
import { InvalidError } from "./errors.js";
import { Failure } from "./failure.js";
import { type Init, type MethodDefinition, rpc, type Rpc, type ServiceDefinition } from "./rpc.js";
import type { Stream } from "./stream.js";

type Method<M> =
  M extends MethodDefinition<infer Q, infer R>
    ? M extends { requestStream: true }
      ? (requests: Iterable<Init<Q>> | AsyncIterable<Init<Q>>, options?: CallOptions) => AsyncGenerator<R, void>
      : M extends { responseStream: true }
        ? (request: Init<Q>, options?: CallOptions) => AsyncGenerator<R, void>
        : (request: Init<Q>, options?: WriteOptions) => Promise<R>
    : never;

/** One method for each RPC. Streams are retried only until a node has accepted their first request. */
export type Service<D extends ServiceDefinition> = { [M in keyof D["methods"]]: Method<D["methods"][M]> };

export function service<D extends ServiceDefinition>(caller: Caller, { fullName, methods }: D): Service<D> {
  const entries = Object.entries(methods).map(([name, method]) => {
    const described = rpc(fullName, method);
    const call = (request: any, options?: WriteOptions) => {
      if (method.requestStream) return duplex(caller.with(options), described, request);
      if (method.responseStream) return serverStream(caller.with(options), described, request);
      return caller.unary(described, request, options);
    };
    return [name, call];
  });
  return Object.fromEntries(entries) as Service<D>;
}

async function* serverStream<Q, R>(caller: Caller, rpc: Rpc<Q, R>, request: Init<Q>): AsyncGenerator<R, void> {
  yield* responses(await caller.open(rpc, request, "server"));
}

async function* duplex<Q, R>(
  caller: Caller,
  rpc: Rpc<Q, R>,
  requests: AsyncIterable<Init<Q>>,
): AsyncGenerator<R, void> {
  let stream: Stream<Q, R> | undefined;
  let failed: { error: unknown } | undefined;
  const opened = new Promise<Stream<Q, R>>((resolve, reject) => {
    const sendAll = async () => {
      for await (const request of requests) {
        if (stream) stream.send(request);
        else resolve((stream = await caller.open(rpc, request, "duplex")));
        await stream.drained(Infinity);
        if (stream.hasEnded) return;
      }
      if (!stream) throw new InvalidError("a stream needs at least one request");
      stream.end();
    };
    sendAll().catch((error: unknown) => {
      failed = { error };
      stream?.cancel();
      reject(error);
    });
  });
  try {
    yield* responses(await opened);
  } catch (error) {
    throw failed ? failed.error : error;
  }
}

async function* responses<Q, R>(stream: Stream<Q, R>): AsyncGenerator<R, void> {
  try {
    for (let response; (response = await stream.next());) yield response;
  } catch (thrown) {
    throw Failure.from(thrown).error;
  } finally {
    stream.cancel();
  }
}

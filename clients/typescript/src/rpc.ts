// Describes the RPCs of a generated service definition in the form that calls need.

import { DATABASE_RPCS, SECRET_RPCS } from "./generated/contract.js";
import type { DeepPartial } from "./generated/rookery/document/v1/document.js";

/** A message in which every field is optional. */
export type Init<T> = DeepPartial<T>;

interface MessageType<T> {
  encode(message: T): { finish(): Uint8Array };
  decode(bytes: Uint8Array): T;
  fromPartial(message: any): T;
}

export interface MethodDefinition<Q = any, R = any> {
  name: string;
  requestType: MessageType<Q>;
  requestStream: boolean;
  responseType: MessageType<R>;
  responseStream: boolean;
}

/** A generated definition, such as `DocumentServiceDefinition`. */
export interface ServiceDefinition {
  fullName: string;
  methods: Record<string, MethodDefinition>;
}

export interface Rpc<Q, R> {
  path: string;
  /** Whether the request has a request ID, which makes a retry safe although the call changes something. */
  isWrite: boolean;
  /** Whether the response contains a secret that is returned only once. */
  isSecret: boolean;
  /** Returns the lowercase name of the database that the request is for, if any. */
  database(request: Init<Q>): string | undefined;
  encode(request: Init<Q>): Buffer;
  decode(bytes: Buffer): R;
}

type Rpcs<D extends ServiceDefinition> = {
  [M in keyof D["methods"]]: D["methods"][M] extends MethodDefinition<infer Q, infer R> ? Rpc<Q, R> : never;
};

export function rpcs<D extends ServiceDefinition>({ fullName, methods }: D): Rpcs<D> {
  const entries = Object.entries(methods).map(([key, method]) => [key, rpc(fullName, method)]);
  return Object.fromEntries(entries) as Rpcs<D>;
}

export function rpc<Q, R>(service: string, { name, requestType, responseType }: MethodDefinition<Q, R>): Rpc<Q, R> {
  const path = `/${service}/${name}`;
  const empty = requestType.fromPartial({}) as object;
  const isForDatabase = DATABASE_RPCS.has(path);
  // In a stream, the name can be in the first field, which is a header.
  const field = ["database", "name"].find((it) => it in empty) ?? Object.keys(empty)[0] ?? "";
  return {
    path,
    isWrite: "requestId" in empty,
    isSecret: SECRET_RPCS.has(path),
    database(request) {
      const value = isForDatabase ? (request as Record<string, string | { database?: string }>)[field] : undefined;
      return (typeof value === "object" ? value.database : value)?.toLowerCase();
    },
    encode(request) {
      const bytes = requestType.encode(requestType.fromPartial(request)).finish();
      return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength);
    },
    decode: (bytes) => responseType.decode(bytes),
  };
}

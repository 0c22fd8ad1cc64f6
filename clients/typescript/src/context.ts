// Loads the addresses, the certificate and the trusted CA of a client, from a package or from `context.toml`.

import { X509Certificate } from "node:crypto";
import { existsSync, readFileSync, statSync } from "node:fs";
import { homedir } from "node:os";
import { dirname, join, resolve } from "node:path";
import { createSecureContext, type SecureContext, type SecureContextOptions } from "node:tls";
import { unzipSync } from "fflate";
import { parse as parseToml } from "smol-toml";
import { ContextError } from "./errors.js";

const CONTEXT_FILE = "context.toml";
const FILE_BYTES_MAX = 1024 * 1024;
const PACKAGE_BYTES_MAX = 16 * 1024 * 1024;
const PACKAGE_FILES_MAX = 32;
const ADDRESSES_MAX = 64;

/** The content of a context, for programs that keep their secrets somewhere other than in files. */
export interface Credentials {
  /** The client addresses of the nodes, as `host:port`, in the order in which they are tried. */
  addresses: string[];
  /** The certificate, its private key, and the CAs that verify the nodes, all in PEM. */
  certificate: string | Uint8Array;
  key: string | Uint8Array;
  ca: string | Uint8Array;
}

/** The path of a package, a `context.toml` or its folder; the bytes of a package; or the credentials themselves. */
export type ContextSource = string | Uint8Array | Credentials;

export interface Context {
  addresses: string[];
  tls: SecureContext;
  /** The token of the second-factor session that the command line has stored beside the context. */
  session?: string;
}

/** Loads a context. Without a source, selects it like the command line does. */
export function loadContext(source?: ContextSource): Context {
  try {
    source ??= currentContext();
    if (typeof source === "string") return fromPath(source);
    return source instanceof Uint8Array ? fromPackage(source) : fromCredentials(source);
  } catch (cause) {
    const name = typeof source === "string" ? source : "the context";
    throw new ContextError(`cannot load ${name}: ${(cause as Error).message}`, { cause });
  }
}

function currentContext(): string {
  const { ROOKERY_CONTEXT_FILE, ROOKERY_CONTEXT, ROOKERY_CONFIG, XDG_CONFIG_HOME } = process.env;
  if (ROOKERY_CONTEXT_FILE) return ROOKERY_CONTEXT_FILE;
  const store = ROOKERY_CONFIG || join(XDG_CONFIG_HOME || join(homedir(), ".config"), "rookery");
  const current = join(store, "current");
  if (!ROOKERY_CONTEXT && !existsSync(current)) {
    throw new Error("no context is selected; pass the path of a package, or set ROOKERY_CONTEXT_FILE");
  }
  return join(store, "contexts", ROOKERY_CONTEXT || text(read(current)).trim());
}

function fromPath(path: string): Context {
  if (statSync(path).isDirectory()) path = join(path, CONTEXT_FILE);
  const bytes = read(path, PACKAGE_BYTES_MAX);
  if (bytes.toString("latin1", 0, 2) === "PK") return fromPackage(bytes);
  const folder = dirname(path);
  return { ...assemble(bytes, (name) => read(resolve(folder, name))), session: storedSession(folder) };
}

/** Reads a package in memory, so that its private key is never written to a disk. */
function fromPackage(bytes: Uint8Array): Context {
  let count = 0;
  const files = unzipSync(bytes, {
    filter({ name, originalSize }) {
      if (++count > PACKAGE_FILES_MAX) throw new Error(`the package has more than ${PACKAGE_FILES_MAX} files`);
      if (originalSize > FILE_BYTES_MAX) throw new Error(`${name} is larger than ${FILE_BYTES_MAX} bytes`);
      return true;
    },
  });
  const file = (name: string) => {
    if (!Object.hasOwn(files, name)) throw new Error(`${name} is missing in the package`);
    return files[name]!;
  };
  try {
    return assemble(file(CONTEXT_FILE), file);
  } finally {
    for (const content of Object.values(files)) content.fill(0);
  }
}

function assemble(description: Uint8Array, file: (name: string) => Uint8Array): Context {
  const fields = toml(description);
  const named = (field: string) => {
    const name = fields[field];
    if (typeof name !== "string") throw new Error(`${CONTEXT_FILE} has no file name in \`${field}\``);
    return file(name);
  };
  const [certificate, key, ca] = [named("certificate"), named("key"), named("ca")];
  try {
    return fromCredentials({ addresses: fields.addresses as string[], certificate, key, ca });
  } finally {
    key.fill(0);
  }
}

function fromCredentials({ addresses, certificate, key, ca }: Credentials): Context {
  if (!Array.isArray(addresses) || addresses.length === 0 || addresses.length > ADDRESSES_MAX) {
    throw new Error(`addresses must list between 1 and ${ADDRESSES_MAX} nodes`);
  }
  const invalid = addresses.findIndex((address) => hostOf(address) === undefined);
  if (invalid >= 0) throw new Error(`invalid address ${JSON.stringify(addresses[invalid])}: expected host:port`);
  if (key.length === 0) throw new Error("the key is empty");
  const options: SecureContextOptions & { allowPartialTrustChain: boolean } = {
    cert: certificates("certificate", certificate),
    key: typeof key === "string" ? key : Buffer.from(key.buffer, key.byteOffset, key.byteLength),
    ca: certificates("ca", ca),
    minVersion: "TLSv1.3",
    // Accepts an intermediate CA or a node's own certificate as the trust anchor. Node.js 18 ignores this option.
    allowPartialTrustChain: true,
  };
  return { addresses: [...addresses], tls: createSecureContext(options) };
}

/** Returns the host of `host:port`, without the brackets of an IPv6 address, or `undefined` if it is malformed. */
export function hostOf(address: string): string | undefined {
  const match = /^(?:([\w.-]+)|\[([\da-f:.]+)\]):\d{1,5}$/i.exec(address);
  return match?.[1] ?? match?.[2];
}

/** Checks for a certificate, because Node.js would replace an empty list of CAs with the public ones. */
function certificates(field: string, pem: string | Uint8Array): string {
  const content = typeof pem === "string" ? pem : text(pem);
  try {
    new X509Certificate(content);
  } catch {
    throw new Error(`${field}: no PEM certificate found`);
  }
  return content;
}

function storedSession(folder: string): string | undefined {
  try {
    const { token, expires_unix_ms } = toml(read(join(folder, "session.toml")));
    const isValid = typeof token === "string" && /^[!-~]+$/.test(token) && Number(expires_unix_ms) > Date.now();
    return isValid ? token : undefined;
  } catch {
    // Without a usable session, the node reports that a login is required.
    return undefined;
  }
}

function toml(bytes: Uint8Array): Record<string, unknown> {
  try {
    return parseToml(text(bytes));
  } catch (error) {
    // The parser's message quotes the file, which could be a private key that was passed by mistake.
    throw new Error(`expected a package or ${CONTEXT_FILE}, but line ${(error as { line: number }).line} is not TOML`);
  }
}

function read(path: string, bytesMax = FILE_BYTES_MAX): Buffer {
  if (statSync(path).size > bytesMax) throw new Error(`${path} is larger than ${bytesMax} bytes`);
  return readFileSync(path);
}

/** Decodes UTF-8, and removes a byte order mark. */
function text(bytes: Uint8Array): string {
  return new TextDecoder().decode(bytes);
}

// Queries and other lists, read page by page.

import { status } from "@grpc/grpc-js";
import type { Attempt, Caller, CallOptions } from "./caller.js";
import { type Document, type DocumentData, toDocument } from "./documents.js";
import { UnavailableError } from "./errors.js";
import { Failure } from "./failure.js";
import * as proto from "./generated/rookery/document/v1/document.js";
import { type Init, rpcs } from "./rpc.js";

const { queryDocuments } = rpcs(proto.DocumentServiceDefinition);

const PAGE_SIZE_DEFAULT = 1000;
/** The node gets this share of the remaining time, so that its timeout error arrives before the client gives up. */
const NODE_TIME_SHARE = 0.95;

export interface ReadOptions extends CallOptions {
  /** Reads any replica without contacting the leader. The result may be stale. */
  staleOk?: boolean;
}

export interface QueryOptions extends ReadOptions {
  /** Rows per page: 1,000 by default, and at most 10,000. 0 requests all rows as one page. */
  pageSize?: number;
  /** Continues at the `nextPageToken` of an earlier query with the same caller, text and parameters. */
  pageToken?: string;
  /** Uses this index instead of the planner's choice; "-" uses no index. */
  index?: string;
}

/** One page of results, read from one snapshot. Any page can be empty. */
export interface QueryPage<T = DocumentData> {
  rows: Document<T>[];
  /** The documents that `include` found for these rows, by ID. */
  included: Map<string, Document>;
  /** The plan, the cost and the token for the next page. */
  summary: proto.QuerySummary;
}

/** A list that requests its pages while it is iterated. Each iteration starts at the beginning. */
export class Cursor<T> implements AsyncIterable<T> {
  constructor(private readonly read: () => AsyncIterable<T[]>) {}

  async *[Symbol.asyncIterator](): AsyncGenerator<T, void> {
    for await (const page of this.read()) yield* page;
  }

  async toArray(): Promise<T[]> {
    const items: T[] = [];
    for await (const page of this.read()) for (const item of page) items.push(item);
    return items;
  }
}

/** Returns a cursor over the responses of a list RPC. */
export function paged<R extends { nextPageToken: string }, T>(
  fetch: (pageToken: string) => Promise<R>,
  items: (response: R) => T[],
): Cursor<T> {
  return new Cursor(async function* () {
    let token = "";
    do {
      const response = await fetch(token);
      yield items(response);
      token = response.nextPageToken;
    } while (token);
  });
}

/** The rows of a query. If a node fails within a page, the page is requested again, so no row is lost or repeated. */
export class Query<T = DocumentData> extends Cursor<Document<T>> {
  readonly #caller: Caller;
  readonly #request: Init<proto.QueryDocumentsRequest>;

  constructor(caller: Caller, query: Init<proto.QueryDocumentsRequest>, options: QueryOptions = {}) {
    super(() => this.#rows());
    const { pageSize = PAGE_SIZE_DEFAULT, pageToken, index, staleOk } = options;
    this.#caller = caller.with(options);
    this.#request = { ...query, pageSize, pageToken, index, staleOk };
  }

  /** Returns the pages. Each has the client's full timeout. */
  async *pages(): AsyncGenerator<QueryPage<T>, void> {
    let { pageToken } = this.#request;
    do {
      const page = await this.#fetch({ ...this.#request, pageToken });
      pageToken = page.summary.nextPageToken;
      yield page;
    } while (pageToken);
  }

  /** Returns the plan without running the query. */
  async plan(): Promise<proto.QuerySummary> {
    return (await this.#fetch({ ...this.#request, planOnly: true })).summary;
  }

  async *#rows(): AsyncGenerator<Document<T>[]> {
    for await (const page of this.pages()) yield page.rows;
  }

  #fetch(request: Init<proto.QueryDocumentsRequest>): Promise<QueryPage<T>> {
    const bytes = queryDocuments.encode(request);
    return this.#caller.call(queryDocuments, request, undefined, (attempt) => this.#attempt(bytes, attempt));
  }

  /** The attempt timeout applies only to the start. Otherwise a slow query would restart on one node after another. */
  async #attempt(request: Buffer, attempt: Attempt): Promise<QueryPage<T>> {
    const remainingMs = () => Math.max(attempt.deadline - performance.now(), 1);
    attempt.metadata.setTimeout(remainingMs() * NODE_TIME_SHARE);
    const stream = await this.#caller.start(queryDocuments, request, "server", attempt);
    const rows: Document<T>[] = [];
    const included = new Map<string, Document>();
    let summary: proto.QuerySummary | undefined;
    try {
      for (let message; (message = await stream.next(remainingMs())); summary = message.summary) {
        for (const row of message.rows) rows.push(toDocument(row));
        for (const document of message.included) included.set(document.id, toDocument(document));
      }
    } catch (thrown) {
      stream.cancel();
      const { error } = Failure.from(thrown);
      // If the node stopped the query at its deadline, a retry would only repeat the work.
      throw error.code === status.DEADLINE_EXCEEDED && error.reason ? error : thrown;
    }
    if (!summary) throw new Failure("lost", new UnavailableError("the query results are incomplete"));
    return { rows, included, summary };
  }
}

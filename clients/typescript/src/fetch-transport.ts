// Requests through `fetch`.
//
// A browser opens at most six HTTP/1.1 connections to a host, and queues further requests. So only a few of a page's
// requests may wait at a node for a change. The others pause here, and then request the current state.

import { isBrowser } from './runtime.js';
import { sleep } from './time.js';
import type { Cancellation, Message, NoResponse, Received, Transport } from './transport.js';

export type Fetch = (url: string, init: RequestInit) => Promise<Response>;

const MAX_WAITS_IN_BROWSER = 3;
const POLL_INTERVAL_MS = 500;
/** The codes with which Node.js reports that it could not connect, or did not accept the node's certificate. */
const NOT_SENT = /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT|UNABLE_TO_VERIFY_LEAF_SIGNATURE)$|CERT/;

/** The origin of each request that is waiting at a node, for all clients of the page. */
const waiting = new Map<Message, string>();

export class FetchTransport implements Transport {
  readonly #origin: string;
  readonly #fetch: Fetch | undefined;

  constructor({ origin }: URL, fetch: Fetch | undefined) {
    this.#origin = origin;
    this.#fetch = fetch;
  }

  async send(message: Message, cancellation: Cancellation): Promise<Received | NoResponse> {
    const controller = new AbortController();
    const { signal } = controller;
    cancellation.onCancel = () => controller.abort();
    try {
      let { waitMs } = message;
      if (waitMs > 0 && isBrowser() && !this.#reserveWait(message)) {
        await sleep(Math.min(waitMs, POLL_INTERVAL_MS), signal);
        waitMs = 1;
      }

      const { target, headers } = message.finish(waitMs);
      const response = await (this.#fetch ?? fetch)(this.#origin + target, {
        method: message.method,
        headers: new Headers({ ...message.headers, ...headers }),
        body: message.body as BodyInit | undefined,
        redirect: 'manual',
        signal,
      });
      return { status: response.status, headers: response.headers, body: await response.text() };
    } catch (error) {
      const { code, message } = ((error as Error).cause ?? error) as { code?: unknown; message?: string };
      return { cause: message || String(code), maybeSent: !NOT_SENT.test(String(code)) };
    } finally {
      waiting.delete(message);
    }
  }

  #reserveWait(message: Message): boolean {
    const isFree = [...waiting.values()].filter((origin) => origin === this.#origin).length < MAX_WAITS_IN_BROWSER;
    if (isFree) waiting.set(message, this.#origin);
    return isFree;
  }
}

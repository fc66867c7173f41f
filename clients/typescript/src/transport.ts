// One HTTP exchange with an endpoint, and the limit on its time.

/** A request as it is sent. */
export interface Message {
  method: string;
  /** Each character of a value stands for one byte. */
  headers: Record<string, string>;
  body: Uint8Array | string | undefined;
  /** The time for which the node may hold the request, or 0. */
  waitMs: number;
  /** Returns the parts that depend on the time. A transport calls it at the moment of sending. */
  finish(waitMs: number): { target: string; headers: Record<string, string> | undefined };
}

export type ResponseHeaders = Pick<Headers, 'get'>;

export interface Received {
  status: number;
  headers: ResponseHeaders;
  body: string;
}

/** An exchange that ended without a whole response. */
export interface NoResponse {
  cause: string;
  /** False only if no byte of the request has left. */
  maybeSent: boolean;
  /** Set if a connection from the pool broke before it gave any response, as one does that was closed while idle. */
  wasStale?: boolean;
}

/** The way to one endpoint. */
export interface Transport {
  /** Never rejects, and ends promptly once it is cancelled. */
  send(message: Message, cancellation: Cancellation): Promise<Received | NoResponse>;
}

/** A signal that ends an exchange. It is lighter than an `AbortController`, which in Node.js is an event target. */
export class Cancellation {
  isCancelled = false;
  /** Ends the step that is in progress. Each step replaces it. */
  onCancel: (() => void) | undefined;

  readonly cancel = (): void => {
    this.isCancelled = true;
    this.onCancel?.();
  };
}

export const CANCELLED: NoResponse = { cause: 'cancelled', maybeSent: false };

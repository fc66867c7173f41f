// Allowances for a reverse proxy between the client and a node.
//
// A proxy may send a write again when the reply is lost, and need not show itself in a header. A node that cannot serve
// the repeat refuses it without looking for the first copy. Such a refusal therefore proves nothing, unless the
// response shows that the request was sent once.

import type { Failure } from './errors.js';
import { isBrowser } from './runtime.js';
import type { ResponseHeaders } from './transport.js';

/** Returns whether a response shows that nothing between the client and the node repeats requests. */
export function isSentOnce(dialled: string, headers: ResponseHeaders): boolean {
  // A browser itself repeats a request whose connection breaks, and does not report that.
  if (isBrowser()) return false;
  if (headers.get('quorate-proxy') === 'no-repeats') return true;
  const own = headers.get('quorate-address');
  return !!own && own.split(',').some((address) => address.trim().toLowerCase() === dialled);
}

/** Marks a failure that may be the answer to a proxy's repeat. In a batch, `status` is that of the operation. */
export function markIfUnproven(failure: Failure, status: number, reply: { isSentOnce: boolean }): Failure {
  const lacksService = status >= 500 || status === 408 || status === 429 || failure.code === 'idempotency_in_flight';
  return lacksService && !reply.isSentOnce ? { ...failure, isUnproven: true } : failure;
}

/** Returns the likely remedy for an error response that is not a node's. */
export function advice(status: number): string {
  if (status === 413) return 'a proxy limits the size of requests, so raise that limit (client_max_body_size in nginx)';
  if (status >= 502 && status <= 504) {
    return "a proxy got no reply from a node; check the nodes, and the proxy's upstreams and timeouts";
  }
  return "check that the endpoint is a node's client port";
}

// Allowances for a reverse proxy between the client and a node.

/**
 * Returns whether a refusal may be the answer to a proxy's repeat of a write that another node has applied.
 *
 * A proxy may send a PUT or DELETE again when the reply is lost. A node that is unavailable refuses the repeat without
 * looking for the first attempt. Nodes send neither `Server` nor `Via`.
 */
export function mayHideWrite(method: string, status: number, headers: Headers): boolean {
  const mayRepeat = (headers.has('server') || headers.has('via')) && headers.get('quorate-proxy') !== 'no-repeats';
  return mayRepeat && (method === 'PUT' || method === 'DELETE') && (status >= 500 || status === 429);
}

/** Returns the likely remedy for an error response that is not a node's. */
export function advice(status: number): string {
  if (status === 413) return 'a proxy limits the size of requests, so raise that limit (client_max_body_size in nginx)';
  if (status >= 502 && status <= 504) {
    return "a proxy got no reply from a node; check the nodes, and the proxy's upstreams and timeouts";
  }
  return "check that the endpoint is a node's client port";
}

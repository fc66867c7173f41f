// W3C trace context headers.

const TRACEPARENT = /^[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}(-[!-~]{1,200})?$/;
/** The length limit keeps an upstream service's state from exceeding a node's limit on headers. */
const TRACESTATE = /^(?! )[ -~]{1,512}(?<! )$/;

/** Returns the caller's trace headers. Invalid values are dropped, because they can come from another service. */
export function traceHeaders(inject: (carrier: Record<string, string>) => void): Record<string, string | undefined> {
  const carrier: Record<string, string> = {};
  inject(carrier);
  const valid = (header: string, format: RegExp) => {
    const value = Object.entries(carrier).find(([name]) => name.toLowerCase() === header)?.[1];
    return typeof value === 'string' && format.test(value) ? value : undefined;
  };
  const traceparent = valid('traceparent', TRACEPARENT);
  return traceparent ? { traceparent, tracestate: valid('tracestate', TRACESTATE) } : {};
}

// HTTP requests to the node that served the page, and the token that they carry.

const ROOT = new URL('../../', import.meta.url);
const TOKEN = 'quorate-token';
/** Longer than a node's own timeouts, whose errors name the cause. */
const TIMEOUT_MS = 35_000;
/** A node that takes longer than this to describe itself is reported as unreachable. */
const ACCESS_TIMEOUT_MS = 8000;

/** The token lives in this tab's session storage, so it never appears in a URL or a cookie. */
export const session = {
  forgetToken: () => sessionStorage.removeItem(TOKEN),
  setToken(token) {
    sessionStorage.setItem(TOKEN, token);
    dispatchEvent(new Event('token'));
  },
};

/** The client port's URL, if the admin port does not pass requests to the client API. */
let clientRoot;

/** Asks the node what the console may do on this address and with this token, and where requests for data go. */
export async function getAccess() {
  const access = await request('GET', 'console/access.json', { timeoutMs: ACCESS_TIMEOUT_MS }).catch((error) => {
    if (error.status === 401) session.forgetToken();
    throw error;
  });
  clientRoot = access.client_address && `${location.protocol}//${access.client_address}/`;
  return access;
}

/** A failed request, with the fields of the node's problem document. `status` is 0 if there was no response. */
export class ApiError extends Error {
  constructor(problem) {
    super(problem.detail);
    this.problem = problem;
    this.status = problem.status;
  }

  get isTransient() {
    return this.status === 0 || this.status === 503 || this.status === 504;
  }

  get isDenied() {
    return this.status === 401 || this.status === 403;
  }
}

/**
 * Sends a request and returns its JSON body, or throws an `ApiError`. With `via`, the node forwards the request to that
 * member of a local test cluster. An array in `query` repeats its parameter.
 */
export async function request(method, path, { query = {}, headers = {}, body, json, via, timeoutMs = TIMEOUT_MS, parse = JSON.parse } = {}) {
  const given = Object.entries(query).filter(([, value]) => value !== undefined && value !== '');
  const isDirect = Boolean(clientRoot) && path.startsWith('v1/');
  const url = new URL(via ? `nodes/${encodeURIComponent(via)}/${path}` : path, isDirect ? clientRoot : ROOT);
  url.search = given.flatMap(([name, value]) => [value].flat().map((item) => `${name}=${encodeURIComponent(item)}`)).join('&');
  const token = !isDirect && sessionStorage.getItem(TOKEN);
  let response, text;
  try {
    response = await fetch(url, {
      method,
      headers: {
        ...(!isDirect && { 'X-Requested-With': 'quorate-console' }),
        ...(token && { Authorization: `Bearer ${token}` }),
        ...(json && { 'Content-Type': 'application/json' }),
        ...headers,
      },
      body: json ? JSON.stringify(json) : body,
      signal: AbortSignal.timeout(timeoutMs),
    });
    text = await response.text();
  } catch {
    const outcome = method === 'GET' ? 'not_applied' : 'unknown';
    const detail = isDirect
      ? `the client port, ${url.host}, did not respond; without tokens, the browser must reach it to use data`
      : 'the node did not respond';
    throw new ApiError({ status: 0, title: 'No response', detail, outcome });
  }
  const document = response.headers.get('Content-Type')?.includes('json') ? parse(text) : null;
  const [floor, trace] = ['Quorate-Floor', 'Quorate-Explain'].map((name) => response.headers.get(name));
  if (response.ok) return floor ? { ...document, floor } : document;
  const explain = trace && JSON.parse(fromBase64(trace));
  const problem = { title: 'Request failed', detail: `HTTP ${response.status}`, explain, ...document, status: response.status };
  throw method !== 'GET' && path.startsWith('v1/') ? writeError(problem) : new ApiError(problem);
}

/** A browser repeats a request whose connection breaks, so a node that cannot serve may have refused only the second copy. */
export function writeError(problem) {
  const lacksService = problem.status >= 500 || problem.status === 429 || problem.code === 'idempotency_in_flight';
  return new ApiError(lacksService ? { ...problem, outcome: 'unknown', wasRefused: problem.outcome === 'not_applied' } : problem);
}

/** Decodes base64url, to one character for each byte. */
export const fromBase64 = (text) => atob(text.replaceAll('-', '+').replaceAll('_', '/'));

export const get = (path, query, via) => request('GET', path, { query, via });

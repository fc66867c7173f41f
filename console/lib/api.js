// HTTP requests to the node that served the page, and the token that they carry.

const ROOT = new URL('../../', import.meta.url);
const TOKEN = 'quorate-token';
const TIMEOUT_MS = 10_000;

/** The token lives in this tab's session storage, so it never appears in a URL or a cookie. */
export const session = {
  hasToken: () => sessionStorage.getItem(TOKEN) !== null,
  setToken: (token) => (token ? sessionStorage.setItem(TOKEN, token) : sessionStorage.removeItem(TOKEN)),
};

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
 * member of a local test cluster.
 */
export async function request(method, path, { query = {}, headers = {}, body, json, via } = {}) {
  const given = Object.entries(query).filter(([, value]) => value !== undefined && value !== '');
  const url = new URL(via ? `nodes/${encodeURIComponent(via)}/${path}` : path, ROOT);
  url.search = given.map(([name, value]) => `${name}=${encodeURIComponent(value)}`).join('&');
  const token = sessionStorage.getItem(TOKEN);
  let response, text;
  try {
    response = await fetch(url, {
      method,
      headers: {
        'X-Requested-With': 'quorate-console',
        ...(token && { Authorization: `Bearer ${token}` }),
        ...(json && { 'Content-Type': 'application/json' }),
        ...headers,
      },
      body: json ? JSON.stringify(json) : body,
      signal: AbortSignal.timeout(TIMEOUT_MS),
    });
    text = await response.text();
  } catch {
    const outcome = method === 'GET' ? 'not_applied' : 'unknown';
    throw new ApiError({ status: 0, title: 'No response', detail: 'the node did not respond', outcome });
  }
  const document = response.headers.get('Content-Type')?.includes('json') ? JSON.parse(text) : null;
  if (response.ok) return document;
  throw new ApiError({ title: 'Request failed', detail: `HTTP ${response.status}`, ...document, status: response.status });
}

export const get = (path, query, via) => request('GET', path, { query, via });

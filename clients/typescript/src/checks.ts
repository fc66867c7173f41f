// Run-time checks of options, so that a typo in untyped code cannot weaken a request.

export const CLIENT = ['token', 'timeoutMs', 'maxAttempts', 'fetch', 'nearCache', 'injectTrace', 'onCacheProblem'];
export const CALL = ['timeoutMs', 'signal'];
export const READ = ['r', 'sloppy', 'explain'];
export const LEVELS = ['w', 'durable', 'sloppy', 'explain', 'oneRoundTrip'];
export const DESCRIPTION = ['meta', 'contentType'];
export const BUCKET = [...CALL, 'r', ...LEVELS, 'ttlMs'];
export const PATCH_PARTS = ['add', 'remove', 'set', 'increment', 'clear'];
export const RETRY = ['idempotencyKey', 'repeat', 'firstAttemptAt'];
const EXPIRY = ['ttlMs', 'keepTtl'];
const WRITE = ['r', ...LEVELS, 'context', 'blind', 'ifMatch', 'ifAbsent', ...RETRY];

/** The fields that each kind of operation can have, besides `op` and `key`. */
export const FIELDS = {
  get: READ,
  put: [...WRITE, ...EXPIRY, 'value', ...DESCRIPTION],
  delete: WRITE,
  increment: [...WRITE, ...EXPIRY, 'amount'],
  patch: [...WRITE, ...EXPIRY, ...PATCH_PARTS],
};

/** Rejects other options than `allowed`, and returns those that are set. */
export function checked<O extends object>(options: O, allowed: string[]): O {
  for (const [name, value] of Object.entries(options)) {
    if (!allowed.includes(name)) throw new TypeError(`unknown option ${name}; expected one of ${allowed.join(', ')}`);
    if ((name === 'context' || name === 'ifMatch') && !value) {
      throw new TypeError(`${name} is empty; omit it, or use ifAbsent for a key without a value`);
    }
    if (name === 'firstAttemptAt' && value !== undefined && !(Number.isFinite(value) && value > 0)) {
      throw new RangeError(`firstAttemptAt must be a result of Date.now(), got ${String(value)}`);
    }
  }
  if ('repeat' in options && options.repeat && !('idempotencyKey' in options && options.idempotencyKey)) {
    throw new TypeError('repeat needs the idempotencyKey of the first call');
  }
  return pick(options, allowed);
}

/** Returns those of the named options that are set. */
export function pick<O extends object>(options: O, names: string[]): O {
  const picked = {} as O;
  for (const name of Object.keys(options) as (keyof O & string)[]) {
    if (options[name] !== undefined && names.includes(name)) picked[name] = options[name];
  }
  return picked;
}

export function checkHeader(name: string, value: string | undefined): string | undefined {
  if (value === undefined || (typeof value === 'string' && fitsHeader(value))) return value;
  throw new TypeError(`${name} must be a string without control characters or surrounding spaces`);
}

// eslint-disable-next-line no-control-regex
export const fitsHeader = (value: string): boolean => !/^ | $|[\x00-\x1f\x7f]/.test(value);

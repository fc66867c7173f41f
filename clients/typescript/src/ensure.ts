// Creating a bucket, or changing some of its settings.
//
// A PUT replaces all settings, so this reads them, merges the named ones, and writes on condition of the ETag. Of
// concurrent writes with one ETag at most one succeeds, and the others start again.
//
// A node that is cut off may have outdated settings. The node therefore first fetches them from a majority. If it
// cannot, its own decide, so that an application can start, and the result is unconfirmed.
//
// A client remembers the settings of its caches. If the cluster loses one, the name becomes a store bucket, which would
// keep cached values permanently and could then not become a cache. The client therefore creates it again.

import { notACacheError } from './cache-state.js';
import { CALL, checked } from './checks.js';
import { type Core, decodeSettings } from './core.js';
import type { Reply } from './decode.js';
import { isOutage, NotAppliedError, RequestError, UnknownOutcomeError } from './errors.js';
import { formatJson } from './json.js';
import type { BucketSettings, CallOptions, ResettableSetting } from './options.js';
import { backoff, checkDuration, formatDuration, parseDuration, sleep } from './time.js';

const DEFAULT_TIMEOUT_MS = 30_000;
const DURATIONS = ['ttl', 'negative_ttl', 'stale_while_revalidate', 'stale_if_error', 'origin_timeout'];
const SIZES = ['max_value', 'max_object', 'max_bytes'];
const SIZE_UNITS = new Map(
  Object.entries({ b: 1, kb: 1e3, mb: 1e6, gb: 1e9, tb: 1e12, kib: 2 ** 10, mib: 2 ** 20, gib: 2 ** 30, tib: 2 ** 40 }),
);
/** The values that remove the guard rails. A node keeps one that is omitted or null, and omits one that is not set. */
const NO_GUARD_RAILS = new Map(Object.entries({ max_rate: 0, max_bytes: 0, protected: false }));
/** The value that resets each setting. Most are reset by omitting them. */
const RESET_VALUES: Record<ResettableSetting, unknown> = {
  n: undefined,
  regions: undefined,
  onlyListedRegions: false,
  r: undefined,
  w: undefined,
  blindWrites: undefined,
  sloppy: undefined,
  changes: false,
  ttlMs: undefined,
  maxValue: undefined,
  maxSiblings: undefined,
  maxObject: undefined,
  maxRate: 0,
  maxBytes: 0,
  protected: false,
  origin: undefined,
  backing: undefined,
  staleWhileRevalidateMs: undefined,
  staleIfErrorMs: undefined,
  negativeTtlMs: undefined,
  ttlJitter: undefined,
  originTimeoutMs: undefined,
};
const READ_ONLY = [
  'bucket',
  'configured',
  'defaults',
  'generation',
  'layout',
  'waits_for',
  'etag',
  'max_clock_drift',
  'placement',
];

type WireSettings = Record<string, unknown> & { regions?: Record<string, number> };
type View = WireSettings & { configured: boolean; defaults: string[]; etag: string | null };

const wireName = (option: string) => option.replace(/Ms$/, '').replace(/[A-Z]/g, (upper) => `_${upper.toLowerCase()}`);

function encode([option, value]: [string, unknown]): [string, unknown] {
  const name = wireName(option);
  if (name === 'regions' && typeof value !== 'object') {
    throw new TypeError(`regions must map region names to replica counts, got a ${typeof value}`);
  }
  if (!option.endsWith('Ms')) {
    // The node would take a number for seconds.
    if (DURATIONS.includes(name)) throw new TypeError(`unknown setting ${option}; give the duration in milliseconds`);
    return [name, value];
  }
  if (name === 'ttl' && value === Infinity) return [name, 'never'];
  return [name, value === 0 ? '0ms' : formatDuration(checkDuration(option, value as number))];
}

/** Returns the bytes, or the text itself if it is no size, so that the node rejects it. */
function parseSize(text: string): number | string {
  if (/^\d+$/.test(text)) return Number(text);
  const [, whole, fraction = '', unit = ''] = /^(\d+)(?:\.(\d+))?\s*([a-z]+)$/.exec(text.trim().toLowerCase()) ?? [];
  const bytes = SIZE_UNITS.get(unit);
  return bytes ? Number((BigInt(`${whole}${fraction}`) * BigInt(bytes)) / 10n ** BigInt(fraction.length)) : text;
}

/** Returns one form for a setting as it is sent and as a node reports it. */
function comparable(name: string, value: unknown): unknown {
  if (name === 'ignore_unreachable') return null;
  if (DURATIONS.includes(name)) return typeof value === 'string' && value !== 'never' ? parseDuration(value) : null;
  if (SIZES.includes(name) && typeof value === 'string') return parseSize(value);
  if (SIZES.includes(name) || NO_GUARD_RAILS.has(name)) return value ?? NO_GUARD_RAILS.get(name);
  if (name === 'changes' || name === 'only_listed_regions' || name === 'sloppy') return value ?? false;
  return name === 'r' || name === 'w' ? String(value) : JSON.stringify(value ?? null);
}

/** Returns the settings that a bucket does not inherit. */
function ownSettings(view: View): WireSettings {
  const isOwn = (name: string) => view.configured && !READ_ONLY.includes(name) && !view.defaults.includes(name);
  return Object.fromEntries(Object.entries(view).filter(([name]) => isOwn(name)));
}

/** Separates the settings that get a value from those to reset. */
function split({ reset, ...values }: BucketSettings): { given: [string, unknown][]; reset: string[] } {
  if (!Array.isArray(reset ?? [])) throw new TypeError(`reset must be an array of setting names, got ${typeof reset}`);
  const names = (reset ?? []).map(String);
  for (const name of names) {
    if (Object.hasOwn(RESET_VALUES, name) || name.startsWith('regions.')) continue;
    const resettable = Object.keys(RESET_VALUES).join(', ');
    throw new TypeError(`cannot reset ${name}; expected regions.NAME or one of ${resettable}`);
  }
  const entries = Object.entries<unknown>(values);
  for (const [option, value] of entries) if (value === null && NO_GUARD_RAILS.has(wireName(option))) names.push(option);
  return { given: entries.filter(([, value]) => value !== undefined && value !== null), reset: names };
}

/** Resets some of a bucket's own settings, and then adds the named ones. `nameOf` spells an option as `own` does. */
function merge(own: WireSettings, reset: string[], named: WireSettings, nameOf = wireName): WireSettings {
  const kept = { ...own };
  const names = reset.map(nameOf);
  for (const [option, value] of Object.entries(RESET_VALUES)) {
    const name = nameOf(option);
    if (names.includes(name) && name in own) kept[name] = value;
  }
  const merged = { ...kept, ...named };
  const regions = Object.entries(kept.regions ?? {}).filter(([region]) => !reset.includes(`regions.${region}`));
  if (own.regions ?? named.regions) merged.regions = { ...Object.fromEntries(regions), ...named.regions };
  return merged;
}

/** Returns whether a majority has confirmed the settings. */
export async function ensure<T>(core: Core<T>, settings: BucketSettings, options: CallOptions): Promise<boolean> {
  try {
    const isConfirmed = await writeUntilSet(core, settings, options);
    remember(core, settings);
    return isConfirmed;
  } catch (error) {
    // An outage does not show that the settings are invalid.
    if (isOutage(error)) remember(core, settings);
    throw error;
  }
}

export function logUnconfirmed(bucket: string): void {
  const cause = 'the node reaches no majority';
  console.warn(`quorate: the settings of bucket ${bucket} are unconfirmed and may be outdated: ${cause}`);
}

function remember<T>(core: Core<T>, settings: BucketSettings): void {
  const { cache } = core;
  const { given, reset } = split(settings);
  cache.ensured = merge({ ...cache.ensured }, reset, Object.fromEntries(given), (option) => option);
  // Concurrent callers share a restore, so it has neither the signal nor the trace of one.
  const background = core.derive(core.codec, { timeoutMs: core.defaults.timeoutMs }).inBackground();
  let running: Promise<void> | undefined;
  const restoreOnce = () => (running ??= restore(background).finally(() => (running = undefined)));
  cache.restore = cache.ensured.role === 'cache' ? restoreOnce : undefined;
}

/** Creates a cache again if it is gone. An existing one stays as it is, because an operator may have changed it. */
async function restore<T>(core: Core<T>): Promise<void> {
  if ((await core.settings({}, { refresh: true })).isCache) return;
  core.report('settings_lost', undefined, notACacheError(core.name));
  try {
    await writeUntilSet(core, core.cache.ensured, {});
  } catch (error) {
    core.report('settings_lost', undefined, error);
    // The write that waits for this has not been sent.
    throw error instanceof RequestError ? new NotAppliedError({ ...error, mayApply: false }) : error;
  }
}

async function writeUntilSet<T>(core: Core<T>, settings: BucketSettings, options: CallOptions): Promise<boolean> {
  const { given, reset } = split(settings);
  const named: WireSettings = Object.fromEntries(given.map(encode));
  const { timeoutMs = DEFAULT_TIMEOUT_MS } = checked(options, CALL);
  const deadline = performance.now() + checkDuration('timeoutMs', timeoutMs);
  const timeLeft = () => Math.max(deadline - performance.now(), 1);
  const { signal } = core.callOptions(options);
  const path = `/v1/buckets/${core.name}`;
  const decode = (reply: Reply) => {
    core.settingsByBucket.set(core.name, decodeSettings(reply));
    const view = JSON.parse(reply.body) as View;
    return { etag: view.etag, own: ownSettings(view) };
  };
  const read = async () => {
    const readTimeoutMs = core.defaults.timeoutMs ?? core.nodes.timeoutMs;
    const within = (ms: number) => ({ timeoutMs: Math.min(readTimeoutMs, ms), signal });
    try {
      const request = { method: 'GET', path, query: { confirm: true }, isOptional: true };
      return { ...(await core.call(request, decode, within(timeLeft() / 2))), isConfirmed: true };
    } catch (error) {
      if (!(error instanceof RequestError)) throw error;
    }
    return { ...(await core.call({ method: 'GET', path }, decode, within(timeLeft()))), isConfirmed: false };
  };
  const writeIfNeeded = async ({ etag, own }: ReturnType<typeof decode>): Promise<boolean> => {
    const merged = merge(own, reset, named);
    // The node would ignore any other.
    if (own.only_listed_regions && merged.only_listed_regions) merged.n = 0;
    const holds = (name: string) => comparable(name, own[name]) === comparable(name, merged[name]);
    if (etag && [...Object.keys(named), ...reset.map(wireName), 'regions'].every(holds)) return false;
    const headers = etag ? { 'if-match': `"${etag}"` } : { 'if-none-match': '*' };
    const request = { method: 'PUT', path, headers, body: formatJson(merged), writes: true };
    await core.call(request, decode, { timeoutMs: timeLeft(), signal });
    return true;
  };
  let mayApply = false;
  for (let conflicts = 0; ; conflicts++) {
    try {
      const view = await read();
      // A write succeeds only once a majority has stored it.
      return (await writeIfNeeded(view)) || view.isConfirmed;
    } catch (error) {
      if (!(error instanceof RequestError)) throw error;
      mayApply ||= error instanceof UnknownOutcomeError;
      const delay = error.retryAfterMs + backoff(conflicts);
      if (!(error.isTransient || error.code === 'precondition_failed') || delay >= timeLeft()) {
        throw mayApply ? new UnknownOutcomeError({ ...error, mayApply }, {}) : error;
      }
      await sleep(delay, signal);
    }
  }
}

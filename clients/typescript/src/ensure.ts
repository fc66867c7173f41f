// Creating a bucket, or changing some of its settings.
//
// One PATCH does that. If its node reaches no majority, the node's own settings decide, so that an application can
// start. The result is then unconfirmed, unless another endpoint reaches one.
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
import { backoff, checkDuration, formatDuration, sleep } from './time.js';

const DEFAULT_TIMEOUT_MS = 30_000;
const DURATIONS = ['ttl', 'negative_ttl', 'stale_while_revalidate', 'stale_if_error', 'origin_timeout'];
/** A frozen node holds a request for half of its time, so the first request gets only this long. */
const FIRST_TIMEOUT_MS = 10_000;
/** For these, `null` removes the setting. For any other, it is the same as omitting it. */
const GUARD_RAILS = ['maxRate', 'maxBytes', 'protected'];
const RESETTABLE: readonly string[] = [
  'n', 'regions', 'onlyListedRegions', 'r', 'w', 'blindWrites', 'sloppy', 'changes', 'ttlMs', 'maxValue', 'maxSiblings',
  'maxObject', 'maxRate', 'maxBytes', 'protected', 'origin', 'backing', 'staleWhileRevalidateMs', 'staleIfErrorMs',
  'negativeTtlMs', 'ttlJitter', 'originTimeoutMs',
] satisfies ResettableSetting[];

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

/** Separates the settings that get a value from those to reset. */
function split({ reset, ...values }: BucketSettings): { given: [string, unknown][]; reset: string[] } {
  if (!Array.isArray(reset ?? [])) throw new TypeError(`reset must be an array of setting names, got ${typeof reset}`);
  const names = (reset ?? []).map(String);
  for (const name of names) {
    if (RESETTABLE.includes(name) || name.startsWith('regions.')) continue;
    throw new TypeError(`cannot reset ${name}; expected regions.NAME or one of ${RESETTABLE.join(', ')}`);
  }
  const entries = Object.entries<unknown>(values);
  for (const [option, value] of entries) if (value === null && GUARD_RAILS.includes(option)) names.push(option);
  return { given: entries.filter(([, value]) => value !== undefined && value !== null), reset: names };
}

/** Returns whether a majority has confirmed the settings. */
export async function ensure<T>(core: Core<T>, settings: BucketSettings, options: CallOptions): Promise<boolean> {
  try {
    const isConfirmed = await patch(core, settings, options);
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
  const without = (values: object, prefix: string) =>
    Object.fromEntries(Object.entries(values).filter(([name]) => !reset.includes(prefix + name)));
  const kept: BucketSettings = without(cache.ensured, '');
  const regions = { ...without(kept.regions ?? {}, 'regions.'), ...settings.regions };
  cache.ensured = { ...kept, ...Object.fromEntries(given), regions };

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
    await patch(core, core.cache.ensured, {});
  } catch (error) {
    core.report('settings_lost', undefined, error);
    // The write that waits for this has not been sent.
    throw error instanceof RequestError ? new NotAppliedError({ ...error, mayApply: false }) : error;
  }
}

/** Sends the request until its timeout, because the cluster may be starting together with the application. */
async function patch<T>(core: Core<T>, settings: BucketSettings, options: CallOptions): Promise<boolean> {
  const { given, reset } = split(settings);
  const names = reset.map((name) => (name.startsWith('regions.') ? name : wireName(name)));
  const body = formatJson({ ...Object.fromEntries(given.map(encode)), reset: names });
  const request = { method: 'PATCH', path: `/v1/buckets/${core.name}`, body, writes: true };

  const { timeoutMs = DEFAULT_TIMEOUT_MS } = checked(options, CALL);
  const deadline = performance.now() + checkDuration('timeoutMs', timeoutMs);
  const timeLeft = () => Math.max(deadline - performance.now(), 1);
  const { signal } = core.callOptions(options);
  const within = (ms: number) => ({ timeoutMs: Math.min(ms, timeLeft()), signal });
  const decode = (reply: Reply) => {
    core.settingsByBucket.set(core.name, decodeSettings(reply));
    const { confirmed, placement } = JSON.parse(reply.body) as { confirmed: boolean; placement?: { warning?: string } };
    if (reply.status === 201 && placement?.warning) console.warn(`quorate: ${placement.warning}`);
    return confirmed;
  };

  let mayApply = false;
  for (let failures = 0; ; failures++) {
    try {
      if (await core.call(request, decode, within(FIRST_TIMEOUT_MS * (failures + 1)))) return true;
      break;
    } catch (error) {
      if (!(error instanceof RequestError)) throw error;
      mayApply ||= error instanceof UnknownOutcomeError;
      const delay = error.retryAfterMs + backoff(failures);
      if (!error.isTransient || delay >= timeLeft()) {
        throw mayApply ? new UnknownOutcomeError({ ...error, mayApply }, {}) : error;
      }
      await sleep(delay, signal);
    }
  }

  if (core.nodes.count === 1) return false;
  const confirm = { ...request, query: { confirm: true }, isOptional: true };
  return core.call(confirm, decode, within(FIRST_TIMEOUT_MS)).catch((error: unknown) => {
    if (!isOutage(error)) throw error;
    return false;
  });
}

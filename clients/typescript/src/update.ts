// Replaces a key's siblings with a value that is computed from them.

import { BUCKET, CALL, checked, DESCRIPTION, pick, READ } from './checks.js';
import { implies } from './context-read.js';
import type { Core, Settings } from './core.js';
import { decodeWrite } from './decode.js';
import { ConditionFailedError, RequestError, SupersededError } from './errors.js';
import { Inheritance } from './inheritance.js';
import type { Key, UpdateOptions } from './options.js';
import type { ReadResult } from './results.js';
import { backoff, sleep } from './time.js';

/** The context of a cache without a backing bucket. There, only a condition detects a concurrent write. */
const NO_HISTORY = 'cache';

export async function update<T>(
  core: Core<T>,
  key: Key,
  change: (current: ReadResult<T>) => T | Promise<T>,
  options: UpdateOptions,
): Promise<T> {
  const given = checked(options, [...BUCKET, ...DESCRIPTION]);
  for (let conflicts = 0; ; conflicts++) {
    const settings = await core.settings(given);
    const current = await read(core, key, given, settings);
    const inherited = new Inheritance(current);
    const value = await change(current);

    try {
      const unchanged = current.etag ? { ifMatch: current.etag } : { ifAbsent: true };
      const condition = current.context === NO_HISTORY ? unchanged : {};
      const put = { ...given, ...condition, op: 'put', key, value, context: current.context } as const;
      const written = await core.run(put, decodeWrite, (plain) => inherited.complete(plain, given));
      return written.superseded ? await readWinner(core, key, given, settings) : value;
    } catch (error) {
      if (!(error instanceof ConditionFailedError)) throw error;
    }
    await sleep(backoff(conflicts, 250), core.callOptions(given).signal);
  }
}

/** Returns the value that has superseded an update. */
async function readWinner<T>(core: Core<T>, key: Key, given: UpdateOptions, settings: Settings): Promise<T> {
  const message =
    `the update of ${String(key)} was superseded, and the key is deleted, has expired or could not be read`;
  const { siblings } = await read(core, key, given, settings).catch((cause: unknown) => {
    // That error would say that nothing was applied, although an earlier attempt of the put may have been.
    throw cause instanceof RequestError ? new SupersededError(message, { cause }) : cause;
  });
  if (!siblings[0]) throw new SupersededError(message);
  return siblings[0].value;
}

/** Reads what both levels see, as before a put. It fails without the read level, because the result depends on it. */
async function read<T>(core: Core<T>, key: Key, given: UpdateOptions, settings: Settings): Promise<ReadResult<T>> {
  const get = { ...pick(given, [...CALL, ...READ]), op: 'get', key } as const;
  if (settings.maxClockDriftMs !== undefined) return core.read({ ...get, r: 'quorum' });

  const r = given.r ?? core.defaults.r ?? settings.r;
  const w = given.w ?? core.defaults.w ?? settings.w;
  if (implies(r, w)) return core.read(get);
  if (implies(w, r)) return core.read({ ...get, r: w });

  // The second read carries the floor of the first.
  const session = core.inSession();
  await session.read(get);
  return session.read({ ...get, r: w });
}

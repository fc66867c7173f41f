/** Returns an exponential delay with full jitter, in milliseconds. */
export const backoff = (failures: number, cap = 1000): number => Math.random() * Math.min(cap, 20 * 2 ** failures);

export function checkDuration(name: string, ms: number): number {
  if (Number.isFinite(ms) && ms > 0) return ms;
  throw new RangeError(`${name} must be a positive number of milliseconds, got ${ms}`);
}

export const formatDuration = (ms: number): string => `${Math.max(1, Math.round(ms))}ms`;

const UNITS: Record<string, number> = { ns: 1e-6, us: 1e-3, ms: 1, s: 1e3, m: 6e4, h: 36e5, d: 864e5 };

export function parseDuration(text: string): number {
  return [...text.matchAll(/([\d.]+)([a-z]+)/g)].reduce((sum, [, count, unit]) => sum + +count! * UNITS[unit!]!, 0);
}

/** Waits, or rejects with the signal's reason. */
export async function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  signal?.throwIfAborted();
  await new Promise<void>((resolve) => {
    const wake = () => {
      clearTimeout(timer);
      signal?.removeEventListener('abort', wake);
      resolve();
    };
    const timer = setTimeout(wake, Math.ceil(ms));
    signal?.addEventListener('abort', wake);
  });
  signal?.throwIfAborted();
}

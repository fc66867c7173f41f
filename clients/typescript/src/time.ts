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

/** An event that happens once. */
export class Latch {
  isOpen = false;
  readonly #waiters = new Set<() => void>();

  open(): void {
    this.isOpen = true;
    for (const wake of this.#waiters) wake();
  }

  /** Waits for at most `ms`, or rejects with the signal's reason. */
  async wait(ms: number, signal?: AbortSignal): Promise<void> {
    signal?.throwIfAborted();
    if (this.isOpen) return;
    await new Promise<void>((resolve) => {
      const wake = () => {
        clearTimeout(timer);
        signal?.removeEventListener('abort', wake);
        this.#waiters.delete(wake);
        resolve();
      };
      const timer = setTimeout(wake, Math.ceil(ms));
      signal?.addEventListener('abort', wake);
      this.#waiters.add(wake);
    });
    signal?.throwIfAborted();
  }
}

/** Waits, or rejects with the signal's reason. */
export const sleep = (ms: number, signal?: AbortSignal): Promise<void> => new Latch().wait(ms, signal);

/** Waits for a task, or rejects with the signal's reason and lets the task go on. */
export async function abortable<R>(task: Promise<R>, signal?: AbortSignal): Promise<R> {
  const done = new Latch();
  const end = () => done.open();
  task.then(end, end);
  while (!done.isOpen) await done.wait(60_000, signal);
  return task;
}

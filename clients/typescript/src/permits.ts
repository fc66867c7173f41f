import type { Cancellation } from './transport.js';

/** A limit on concurrent work, with a bounded queue that is served in order. */
export class Permits {
  readonly #queue = new Set<(isGranted: boolean) => void>();

  constructor(
    private free: number,
    private readonly maxQueued: number,
  ) {}

  tryAcquire(): boolean {
    if (this.free === 0) return false;
    this.free--;
    return true;
  }

  /** Waits for a permit after `tryAcquire` has failed. Returns false if the queue is full or the wait is cancelled. */
  async acquire(cancellation: Cancellation): Promise<boolean> {
    if (this.#queue.size >= this.maxQueued) return false;
    return new Promise((resolve) => {
      this.#queue.add(resolve);
      cancellation.onCancel = () => {
        this.#queue.delete(resolve);
        resolve(false);
      };
    });
  }

  release(): void {
    const [next] = this.#queue;
    if (!next) {
      this.free++;
      return;
    }
    this.#queue.delete(next);
    next(true);
  }
}

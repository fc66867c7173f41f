// Lets the concurrent calls of `getOrLoad` for one key use each other's loads.
//
// Otherwise each would load while the cache is unavailable. If a load fails or cannot be cached, each would also take
// over the lease in turn, and the last would wait for all the others.
//
// No invalidation revokes these loads. A call therefore uses a value only if its load began after the call did, and so
// reflects every earlier change of the source. In an outage the client learns of no changes but its own writes, so a
// load that began after the latest of those is enough.

import { Latch } from './time.js';

/** The result of a load, for other callers. `data` is `undefined` if the source has no such key. */
export type SharedResult =
  | { kind: 'loaded'; data: Uint8Array | undefined }
  | { kind: 'unencodable' }
  | { kind: 'failed'; error: unknown };

interface JoinOptions {
  isOutage: boolean;
  maxWaitMs: number;
  signal: AbortSignal | undefined;
}

interface KeyLoads {
  callers: number;
  /** The tick at which the latest load began, or 0 if it has ended. */
  running: number;
  finished?: { began: number; ended: number; result: SharedResult };
  changed: Latch;
}

/** The keys of a bucket for which calls are in progress. Events are ordered by ticks, which start at 1. */
export class SharedLoads {
  ticks = 0;
  lastWrite = 0;
  readonly keys = new Map<string, KeyLoads>();

  /** Keeps later calls from using the loads that are running, because their source may have changed. */
  recordWrite(): void {
    this.lastWrite = ++this.ticks;
  }
}

/** One call's view of the loads of its key. It needs `leave`. */
export class Caller {
  readonly #loads: KeyLoads;
  readonly #began: number;
  readonly #lastWrite: number;
  #ownLoad = 0;

  constructor(
    private readonly shared: SharedLoads,
    private readonly name: string,
  ) {
    this.#loads = shared.keys.get(name) ?? { callers: 0, running: 0, changed: new Latch() };
    this.#loads.callers++;
    shared.keys.set(name, this.#loads);
    this.#lastWrite = shared.lastWrite;
    this.#began = ++shared.ticks;
  }

  /** Ends the call. If its load has no result, a waiting caller takes over. */
  leave(): void {
    this.#endLoad();
    if (--this.#loads.callers === 0) this.shared.keys.delete(this.name);
  }

  /** Returns the result of a load that has ended during this call, if the call may use it. */
  finished(after = this.#began): SharedResult | undefined {
    const { finished } = this.#loads;
    if (!finished || finished.ended < this.#began) return undefined;
    return finished.result.kind === 'loaded' && finished.began < after ? undefined : finished.result;
  }

  /** Waits for a load that is recent enough. Returns `undefined` if this caller must load instead. */
  async join(options: JoinOptions): Promise<SharedResult | undefined> {
    const after = options.isOutage ? this.#lastWrite : this.#began;
    const deadline = performance.now() + options.maxWaitMs;
    for (;;) {
      const result = this.finished(after);
      if (result) return result;
      const timeLeft = deadline - performance.now();
      if (this.#loads.running <= after || timeLeft <= 0) {
        this.beginLoad();
        return undefined;
      }
      await this.#loads.changed.wait(timeLeft, options.signal);
    }
  }

  /** Registers a load by this caller, unless it has one. */
  beginLoad(): void {
    if (this.#ownLoad === 0) this.#ownLoad = this.#loads.running = ++this.shared.ticks;
  }

  /** Ends this caller's load with a result. */
  share(result: SharedResult): void {
    this.#loads.finished = { began: this.#ownLoad, ended: ++this.shared.ticks, result };
    this.#endLoad();
  }

  #endLoad(): void {
    if (this.#ownLoad === 0) return;
    if (this.#loads.running === this.#ownLoad) this.#loads.running = 0;
    this.#ownLoad = 0;
    this.#loads.changed.open();
    this.#loads.changed = new Latch();
  }
}

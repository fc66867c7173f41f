/** The floor of every key in a linearizable bucket. A read that sends it gets the latest state at any level. */
export const LATEST = 'linearizable';
const CAPACITY = 10_000;

/**
 * A session's newest floor tokens for the most recently used keys.
 *
 * A response's token supersedes those that its request sent. Concurrent requests therefore leave several for one key.
 */
export class Floors {
  private readonly tokens = new Map<string, string[]>();

  get(keyB64: string): string[] {
    return this.tokens.get(keyB64) ?? [];
  }

  record(keyB64: string, sent: string[], received: string): void {
    const others = this.get(keyB64).filter((token) => !sent.includes(token) && token !== received);
    this.tokens.delete(keyB64);
    this.tokens.set(keyB64, [...others, received]);
    if (this.tokens.size > CAPACITY) this.tokens.delete(this.tokens.keys().next().value!);
  }

  forget(keyB64: string): void {
    this.tokens.delete(keyB64);
  }
}

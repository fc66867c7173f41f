// Helpers shared by the programs in this directory.
import { setTimeout as sleep } from 'node:timers/promises';

export const host = '127.0.0.1';
export const timeout = 60_000;

/** Returns the command-line arguments as numbers. */
export const numericArguments = () => process.argv.slice(2).map(Number);

/**
 * Polls a condition until it is true.
 * @param {string} description
 * @param {() => boolean | Promise<boolean>} condition
 */
export async function waitUntil(description, condition) {
  const deadline = performance.now() + timeout;
  while (!(await condition())) {
    if (performance.now() > deadline) throw new Error(`timed out waiting until ${description}`);
    await sleep(20);
  }
}

/**
 * Ends the program. BullMQ reports a failed command as an event and retries it, which would hide the failure.
 * @param {Error} error
 */
export function fail(error) {
  console.error(error);
  process.exit(1);
}

/** Fails the program if it hangs, because the libraries wait for a reply without a timeout. */
export function failIfStuck() {
  void sleep(5 * timeout, new Error('timed out'), { ref: false }).then(fail);
}

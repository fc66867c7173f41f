// Helpers shared by the programs in this directory.
import { setTimeout as sleep } from 'node:timers/promises';

export const host = '127.0.0.1';
export const timeout = 300_000;
/** The number of jobs in a bulk, cleanup or dashboard call. */
export const bulkSize = Number(process.env.QUORATE_BULK_SIZE ?? 5000);
/** The number of jobs that a worker runs. */
export const workSize = 300;

/** @param {number} length */
export const range = (length) => Array.from({ length }, (_, index) => index);

/** @param {number[]} numbers */
export const sorted = (numbers) => numbers.toSorted((a, b) => a - b);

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
    await sleep(50);
  }
}

/**
 * Ends the program. BullMQ reports a failed command as an event and retries it, which would hide the failure.
 * @param {Error & { previousErrors?: Error[] }} error
 */
export function fail(error) {
  // The whole error would include a script's source, or one error for each command of an aborted MULTI.
  console.error(error.stack, error.previousErrors?.[0]?.message ?? '');
  process.exit(1);
}

/** Fails the program if it hangs, because the libraries wait for a reply without a timeout. */
export function failIfStuck() {
  void sleep(2 * timeout, new Error('timed out'), { ref: false }).then(fail);
}

/**
 * Runs the check that the first argument names on the ports that follow, and exits. Without arguments, lists the names.
 * @param {Record<string, (ports: number[]) => Promise<void>>} checks
 */
export async function runCheck(checks) {
  const [name, ...ports] = process.argv.slice(2);
  if (name === undefined) return console.log(Object.keys(checks).join('\n'));
  failIfStuck();
  await checks[name](ports.map(Number)).catch(fail);
  process.exit(0);
}

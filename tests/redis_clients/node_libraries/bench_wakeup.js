// Prints three times in milliseconds: the median and the p99 from the start of a push until a BLPOP waiter has its
// element, and the p99 of a push that has no waiter. The two kinds of push alternate.
//
// usage: bench_wakeup.js PUSHER_PORT WAITER_PORT SAMPLES
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { Redis } from 'ioredis';
import { fail, failIfStuck, host, numericArguments } from './harness.js';

failIfStuck();
const [pusherPort, waiterPort, samples] = numericArguments();
const [pusher, waiter] = [pusherPort, waiterPort].map((port) => new Redis(port, host).on('error', fail));
const element = 'x'.repeat(100);
const warmUpSamples = 20;
// Milliseconds before each push, in which the waiter blocks and the servers finish the previous command.
const pause = 10;

async function timeWakeUp() {
  const popped = waiter.blpop('awaited', 0);
  await sleep(pause);
  const start = performance.now();
  const [delay] = await Promise.all([popped.then(() => performance.now() - start), pusher.rpush('awaited', element)]);
  assert.deepEqual(await popped, ['awaited', element]);
  return delay;
}

async function timePush() {
  await sleep(pause);
  const start = performance.now();
  await pusher.rpush('unawaited', element);
  const duration = performance.now() - start;
  assert.equal(await pusher.lpop('unawaited'), element);
  return duration;
}

/**
 * @param {number[]} times
 * @param {number} fraction
 */
const percentile = (times, fraction) => [...times].sort((a, b) => a - b)[Math.ceil(times.length * fraction) - 1];

const wakeUps = [];
const pushes = [];
for (let sample = -warmUpSamples; sample < samples; sample++) {
  const wakeUp = await timeWakeUp();
  const push = await timePush();
  if (sample < 0) continue;
  wakeUps.push(wakeUp);
  pushes.push(push);
}
console.log([percentile(wakeUps, 0.5), percentile(wakeUps, 0.99), percentile(pushes, 0.99)].join(' '));
await Promise.all([pusher.quit(), waiter.quit()]);

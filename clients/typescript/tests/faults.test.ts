// Eight clients share a cart and a counter while nodes are killed and paused.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { test } from 'node:test';

import { Client, json, NotAppliedError, UnknownOutcomeError } from 'quorate';

import { until } from './cluster.js';
import { client, cluster } from './fixtures.js';

const CLIENTS = 8;
const ROUNDS = process.env.QUORATE_FULL === '1' ? 24 : 2;
// A key remembers only its last 128 writes through a node, so each round has fewer, and its own counter.
const STEPS = 10;

class Workload {
  readonly key = randomUUID();
  counter = '';
  readonly acknowledged: string[] = [];
  readonly refused: string[] = [];
  readonly sums: number[] = [];

  /** Runs one client's share of a round. */
  async run(number: number): Promise<void> {
    const first = number % cluster.endpoints.length;
    const endpoints = [...cluster.endpoints.slice(first), ...cluster.endpoints.slice(0, first)];
    const own = new Client(endpoints, { timeoutMs: 3000 });
    for (let step = 0; step < STEPS; step++) {
      await until(() => this.addItem(own));
      await this.increment(own);
    }
  }

  private async addItem(own: Client): Promise<boolean> {
    const item = randomUUID().slice(-12);
    try {
      await own.bucket('plain', json<string[]>()).update(this.key, (carts) => [...new Set([...carts.flat(), item])]);
    } catch (error) {
      if (error instanceof NotAppliedError) this.refused.push(item);
      else if (!(error instanceof UnknownOutcomeError)) throw error;
      return false;
    }
    this.acknowledged.push(item);
    return true;
  }

  private async increment(own: Client): Promise<void> {
    let options = {};
    const sum = await until(() =>
      own.bucket('atomic').increment(this.counter, 1, options).catch((error: unknown) => {
        if (error instanceof UnknownOutcomeError) options = error.retryOptions;
        else if (!(error instanceof NotAppliedError)) throw error;
      }),
    );
    this.sums.push(Number(sum));
  }
}

test('no item is lost and no increment counts twice', async () => {
  const [work, total] = [new Workload(), CLIENTS * STEPS];
  const injectFault = async (round: number) => {
    const [node, kills] = [round % 3, round % 2 === 0];
    await until(() => work.sums.length >= (round + 1 / 8) * total);
    if (kills) await cluster.kill(node);
    else cluster.signal(node, 'SIGSTOP');
    // This cannot be reached unless clients that began on the faulty node fail over.
    await until(() => work.sums.length >= (round + 7 / 8) * total);
    if (kills) cluster.start(node);
    else cluster.signal(node, 'SIGCONT');
  };
  for (let round = 0; round < ROUNDS; round++) {
    work.counter = `${work.key}/${round}`;
    await Promise.all([injectFault(round), ...Array.from({ length: CLIENTS }, (_, number) => work.run(number))]);
    await cluster.waitUntilHealthy();
    const sums = work.sums.slice(round * total).sort((a, b) => a - b);
    assert.deepEqual(sums, Array.from({ length: total }, (_, index) => index + 1));
  }

  const cart = new Set((await client.bucket('plain', json<string[]>()).get(work.key, { r: 'all' })).values.flat());
  assert.equal(work.acknowledged.length, ROUNDS * total);
  assert.deepEqual(work.acknowledged.filter((item) => !cart.has(item)), []);
  assert.deepEqual(work.refused.filter((item) => cart.has(item)), []);
  for (let round = 0; round < ROUNDS; round++) {
    assert.equal((await client.bucket('atomic', json()).get(`${work.key}/${round}`)).value, total);
  }
});

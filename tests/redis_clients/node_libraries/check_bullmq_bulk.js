// Checks BullMQ's bulk, cleanup and dashboard calls, with the producer, the worker and a dashboard on three ports.
import assert from 'node:assert/strict';
import { Redis } from 'ioredis';
import { countsOf, numberedJobs, openQueue, queueName, startWorker, waitForCount } from './bullmq_parts.js';
import { bulkSize, host, range, runCheck, sorted, workSize } from './harness.js';

const delay = 3_600_000;

/** @param {import('bullmq').Job[]} jobs */
const numbersOf = (jobs) => sorted(jobs.map((job) => job.data.number));

/**
 * Returns the keys that hold jobs.
 * @param {number} port
 */
const jobKeys = (port) => new Redis(port, host).keys(`bull:${queueName}:[0-9]*`);

await runCheck({
  async add_and_list([producer, , dashboard]) {
    const added = await openQueue(producer).addBulk(numberedJobs(bulkSize));
    assert.equal(new Set(added.map((job) => job.id)).size, bulkSize);
    const queue = openQueue(dashboard);
    assert.deepEqual(await countsOf(queue), { waiting: bulkSize });
    assert.deepEqual(numbersOf(await queue.getJobs()), range(bulkSize));
    assert.deepEqual(numbersOf(await queue.getWaiting(0, 9)), range(10));
    await queue.pause();
    await queue.resume();
    assert.deepEqual(await countsOf(queue), { waiting: bulkSize });
  },

  async clean([producer, , dashboard]) {
    const added = await openQueue(producer).addBulk(numberedJobs(bulkSize));
    const queue = openQueue(dashboard);
    assert.deepEqual((await queue.clean(0, 0, 'wait')).sort(), added.map((job) => job.id).sort());
    assert.deepEqual(await countsOf(queue), {});
    assert.deepEqual(await jobKeys(producer), []);
  },

  async drain([producer, , dashboard]) {
    await openQueue(producer).addBulk(numberedJobs(bulkSize));
    assert.equal((await jobKeys(dashboard)).length, bulkSize);
    const queue = openQueue(dashboard);
    await queue.drain();
    assert.deepEqual(await countsOf(queue), {});
    assert.deepEqual(await jobKeys(producer), []);
  },

  async obliterate([producer, , dashboard]) {
    await openQueue(producer).addBulk(numberedJobs(bulkSize, { priority: 1 }));
    const queue = openQueue(dashboard);
    assert.deepEqual(await countsOf(queue), { prioritized: bulkSize });
    await queue.obliterate();
    assert.deepEqual(await new Redis(producer, host).keys('bull:*'), []);
  },

  async promote([producer, , dashboard]) {
    await openQueue(producer).addBulk(numberedJobs(bulkSize, { delay }));
    const queue = openQueue(dashboard);
    assert.deepEqual(await countsOf(queue), { delayed: bulkSize });
    await queue.promoteJobs();
    assert.deepEqual(await countsOf(queue), { waiting: bulkSize });
    assert.deepEqual(numbersOf(await queue.getWaiting()), range(bulkSize));
  },

  async retry_and_clean_finished([producer, consumer, dashboard]) {
    await openQueue(producer).addBulk(numberedJobs(workSize));
    let runs = 0;
    startWorker(consumer, async (job) => {
      if (++runs <= workSize) throw new Error('planned failure');
      return job.data.number;
    });
    const queue = openQueue(dashboard);
    await waitForCount(queue, 'failed', workSize);
    await queue.retryJobs();
    await waitForCount(queue, 'completed', workSize);
    assert.equal(runs, 2 * workSize);
    assert.deepEqual(sorted((await queue.getCompleted()).map((job) => job.returnvalue)), range(workSize));
    assert.equal((await queue.clean(0, 0, 'completed')).length, workSize);
    assert.deepEqual(await countsOf(queue), {});
    assert.deepEqual(await jobKeys(producer), []);
  },
});

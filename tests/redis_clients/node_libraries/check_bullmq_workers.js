// Checks BullMQ where one step involves many jobs or connections. The producer and the workers use different ports.
import assert from 'node:assert/strict';
import { fork } from 'node:child_process';
import { setTimeout as sleep } from 'node:timers/promises';
import { FlowProducer } from 'bullmq';
import { at, countsOf, numberedJobs, openQueue, queueName, startWorker, waitForCount } from './bullmq_parts.js';
import { fail, range, runCheck, sorted, waitUntil } from './harness.js';

/**
 * Starts a worker, and returns a list to which it adds the number of each job that it runs.
 * @param {number} port
 */
function recordRuns(port) {
  /** @type {number[]} */
  const runs = [];
  startWorker(port, async (job) => void runs.push(job.data.number));
  return runs;
}

/**
 * Runs a flow whose parent adds up the results of its children.
 * @param {number[]} ports
 * @param {number} count
 */
async function checkFlow([producer, consumer], count) {
  const children = numberedJobs(count).map((job) => ({ ...job, queueName }));
  const { job: parent } = await new FlowProducer(at(producer)).on('error', fail).add({
    name: 'total', queueName, children,
  });
  const queue = openQueue(producer);
  assert.deepEqual(await countsOf(queue), { waiting: count, 'waiting-children': 1 });
  startWorker(consumer, async (job) =>
    job.name === 'total' ? sorted(Object.values(await job.getChildrenValues())) : job.data.number,
  );
  await waitForCount(queue, 'completed', count + 1);
  assert.deepEqual((await queue.getJob(String(parent.id)))?.returnvalue, range(count));
  await parent.remove();
  assert.deepEqual(await countsOf(queue), {});
}

/**
 * Opens 900 connections, each of which then adds one job at the same moment.
 * @param {number[]} producers
 * @param {number} dashboard
 */
async function checkBurst(producers, dashboard) {
  const count = 900;
  const queues = range(count).map((index) => openQueue(producers[index % producers.length]));
  await Promise.all(queues.map((queue) => queue.waitUntilReady()));
  const outcomes = await Promise.allSettled(queues.map((queue, number) => queue.add('job', { number })));
  const errors = outcomes.filter((outcome) => outcome.status === 'rejected');
  assert.equal(errors.length, 0, `${errors.length} clients got an error, such as ${errors[0]?.reason}`);
  assert.deepEqual(sorted((await openQueue(dashboard).getWaiting()).map((job) => job.data.number)), range(count));
}

await runCheck({
  // The first job to complete after the quiet spell removes all the earlier ones.
  async remove_by_age([producer, consumer]) {
    const [early, late, age] = [200, 5, 15];
    const jobs = numberedJobs(early + late, { removeOnComplete: { age } });
    const queue = openQueue(producer);
    const runs = recordRuns(consumer);
    const isIdle = async () => (await queue.getJobCountByTypes('waiting', 'active')) === 0;
    await queue.addBulk(jobs.slice(0, early));
    await waitUntil('the early jobs have run', isIdle);
    await sleep((age + 1) * 1000);
    await queue.addBulk(jobs.slice(early));
    await waitUntil('the late jobs have run', isIdle);
    assert.deepEqual(runs, range(early + late));
    assert.deepEqual(await countsOf(queue), { completed: late });
  },

  // At default settings the locks last 30 seconds, and the stalled check runs every 30 seconds.
  async stalled([producer, consumer, other]) {
    const count = 600;
    const queue = openQueue(producer);
    await queue.addBulk(numberedJobs(count));
    const program = `${import.meta.dirname}/stuck_worker.js`;
    const stuck = [consumer, other].map((port) => fork(program, [String(port), String(count / 2)]));
    for (const child of stuck) child.on('exit', () => child.killed || fail(new Error('a worker exited')));
    await waitForCount(queue, 'active', count);
    for (const child of stuck) child.kill('SIGKILL');
    const runs = recordRuns(consumer);
    await waitForCount(queue, 'completed', count);
    assert.deepEqual(sorted(runs), range(count));
    assert.deepEqual(await countsOf(queue), { completed: count });
  },

  flow_of_15: (ports) => checkFlow(ports, 15),
  flow_of_200: (ports) => checkFlow(ports, 200),

  async get_workers(ports) {
    const workers = ports.map((port, index) => startWorker(port, async () => {}, { name: String(index) }));
    const queues = ports.map(openQueue);
    /** @param {import('bullmq').Queue} queue */
    const listedBy = async (queue) => (await queue.getWorkers()).map(({ rawname }) => rawname.at(-1)).sort().join();
    // A worker is listed once it has named its connection, which its own node sees first.
    for (const [index, queue] of queues.entries()) {
      await waitUntil('a worker is listed by its node', async () => (await listedBy(queue)).includes(String(index)));
    }
    for (const queue of queues) assert.equal(await listedBy(queue), '0,1,2');
    await workers[1].close();
    for (const queue of queues) await waitUntil('two workers are left', async () => (await listedBy(queue)) === '0,2');
  },

  burst_on_one_node: ([producer, dashboard]) => checkBurst([producer], dashboard),
  burst_on_all_nodes: (ports) => checkBurst(ports, ports[0]),
});

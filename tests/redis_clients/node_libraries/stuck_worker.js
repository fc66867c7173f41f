// A BullMQ worker that takes jobs and never finishes them. The arguments are its port and the number of jobs.
import { startWorker } from './bullmq_parts.js';
import { numericArguments } from './harness.js';

const [port, concurrency] = numericArguments();
startWorker(port, () => new Promise(() => {}), { concurrency });
process.on('disconnect', () => process.exit(1));

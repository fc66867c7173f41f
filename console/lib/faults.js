// Fault injection on the nodes of a local test cluster, and views of the nodes that a fault has cut off.

import { get, request } from './api.js';
import { names } from './format.js';
import { getReplicas } from './objects.js';

export const SLOW_MS = 100;
export const SLOW_DISK_MS = 400;
const REPAIR_WORKERS = ['hints', 'anti-entropy'];

const setFault = (via, json) => request('POST', 'admin/faults', { json, via });
const setDiskFault = (via, json) => request('POST', 'admin/faults/disk', { json, via });

export const cut = (node) => setFault(node, { kind: 'cut' });
export const slowDisk = (node) => setDiskFault(node, { kind: 'slow', ms: SLOW_DISK_MS });
export const hangDisk = (node) => setDiskFault(node, { kind: 'hang' });
export const healConnected = () => setFault(undefined, { kind: 'heal' });

/** Delays a node's links at both ends, because each end delays only the calls that it makes. */
export async function slow(node, members) {
  const fault = { kind: 'slow', ms: SLOW_MS };
  await setFault(node, fault);
  await Promise.allSettled(members.filter(({ name }) => name !== node).map(({ name }) => setFault(name, { ...fault, peer: node })));
}

/** Clears a node's faults, and the other ends of its links. */
export async function heal(node, members) {
  const peers = members.filter(({ name }) => name !== node);
  await Promise.allSettled(peers.map(({ name }) => setFault(name, { kind: 'heal', peer: node })));
  try {
    await setFault(node, { kind: 'heal' });
  } catch (error) {
    // `quorate dev` can restart a node that was killed.
    await setFault(undefined, { kind: 'heal', node }).catch(() => Promise.reject(error));
  }
}

/** Pauses or resumes the background repair of every member that responds. A pause with `ms` ends by itself. */
export async function pauseRepair(isPaused, members, ms) {
  const query = ms === undefined ? {} : { for: `${ms}ms` };
  const verb = isPaused ? 'pause' : 'resume';
  const send = (via) => REPAIR_WORKERS.map((worker) => request('POST', `admin/workers/${worker}/${verb}`, { via, query }));
  const results = await Promise.allSettled(members.flatMap(({ name }) => send(name)));
  const denied = results.find(({ reason }) => reason?.isDenied);
  if (denied) throw denied.reason;
}

export async function isRepairPaused() {
  const { workers } = await get('admin/workers');
  return workers.some(({ name, state }) => name === 'hints' && state === 'paused');
}

/** Returns a node's disk fault, if it has one. */
export const getDiskFault = async (via) => (await get('admin/faults/disk', {}, via)).disk;

/** Returns every owner's copy with its `faults`, `diskFault` and pending `hints`, asking directly those that are cut off. */
export async function inspectThroughRelay(id) {
  const inspect = async (copy) => {
    try {
      const [{ faults }, diskFault, { targets }, seen] = await Promise.all([
        get('admin/faults', {}, copy.node),
        getDiskFault(copy.node),
        get('admin/hints', {}, copy.node),
        copy.state === 'unreachable' ? getReplicas(id, copy.node) : [],
      ]);
      return { ...copy, ...seen.find(({ node }) => node === copy.node), faults, diskFault, hints: targets };
    } catch {
      return copy;
    }
  };
  return Promise.all((await getReplicas(id)).map(inspect));
}

/** Describes a node's faults, with one phrase per kind. */
export function describeFaults(faults, diskFault) {
  const describe = (kind) => {
    const same = faults.filter((fault) => fault.kind === kind);
    const peers = names(same.map((fault) => fault.peer ?? ''));
    const phrases = { cut: `Cut off from ${peers}`, slow: `${same[0].ms} ms delay to and from ${peers}`, pause: 'Paused' };
    return phrases[kind] ?? `Clock is off by ${same[0].ms} ms`;
  };
  const describeDisk = ({ kind, ms }) => (kind === 'hang' ? 'Disk is hung' : `Disk flushes take ${ms} ms longer`);
  const kinds = [...new Set(faults.map((fault) => fault.kind))];
  return kinds.map(describe).concat(diskFault ? describeDisk(diskFault) : []);
}

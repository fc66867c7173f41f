// The state and the actions of the quorum page. Every action resolves to whether it succeeded.

import { confirm } from '../parts/confirm.js';
import { get } from './api.js';
import * as experiment from './experiment.js';
import * as faults from './faults.js';
import { PLAYGROUND, getBucket, getReplicas, objectId } from './objects.js';
import { useAction, useResource } from './resource.js';
import { patternsOf } from './rights.js';
import { setParams } from './route.js';
import { useState } from './ui.js';

const RECONNECT_TIMEOUT_MS = 15_000;

/** `hasRelay` tells whether the page can reach the other nodes. Without it, faults apply to the connected node. */
export function useLab(params, cluster, { can, grants }, hasRelay, labHistory) {
  const readable = can('read', PLAYGROUND) ? PLAYGROUND : patternsOf(grants, 'read')[0].replace('*', PLAYGROUND);
  const { bucket = readable, key = 'fruit', r = '1', w = 'quorum' } = params;
  const [draft, setDraft] = useState({ value: 'apple', repairs: true });
  const via = hasRelay ? (params.via ?? cluster.status.data?.node) : undefined;
  const request = { bucket, key, r, w, via, ...draft };
  const id = objectId(bucket, key);

  const inspect = () => (hasRelay ? faults.inspectThroughRelay(id) : getReplicas(id));
  const settings = useResource(() => getBucket(bucket), [bucket]);
  const refusal = settings.data && experiment.unsupported(settings.data);
  const canShow = Boolean(settings.data) && !refusal;
  const copies = useResource(() => (canShow ? inspect() : undefined), [bucket, key, hasRelay, canShow], { intervalMs: 1000 });
  const repairPaused = useResource(() => hasRelay && faults.isRepairPaused(), [hasRelay], { intervalMs: 2000 });
  const action = useAction();

  function update({ value = draft.value, repairs = draft.repairs, ...shared }) {
    setDraft({ value, repairs });
    setParams(shared);
  }
  async function run(step) {
    const succeeded = await action.run(step);
    copies.reload();
    repairPaused.reload();
    return succeeded;
  }
  async function send(perform, changes = {}) {
    update(changes);
    const entry = await perform(id, { ...request, ...changes }, inspect, labHistory.log);
    labHistory.record(entry);
    return !entry.error;
  }
  const text = `This replaces whatever ${key} in bucket ${bucket} holds now, with its TTL and metadata. To edit it, use Data.`;
  const mayOverwrite = () => bucket === PLAYGROUND || confirm({ title: 'Overwrite this key?', text, action: 'Overwrite' });

  return {
    ...labHistory,
    ...{ request, update, refusal, canWrite: can('write', bucket), copies: settings.data ? copies : settings },
    ...{ isRepairPaused: repairPaused.data, isBusy: action.isBusy, error: action.error },
    write: async (changes) => (await mayOverwrite()) && run(() => send(experiment.write, changes)),
    read: (changes) => run(() => send(experiment.read, changes)),
    cut: (node) => run(() => faults.cut(hasRelay && node)),
    slow: (node) => run(() => faults.slow(hasRelay && node, hasRelay ? cluster.members : [])),
    slowDisk: (node) => run(() => faults.slowDisk(hasRelay && node)),
    hangDisk: (node) => run(() => faults.hangDisk(hasRelay && node)),
    heal: (node) => run(() => (hasRelay ? faults.heal(node, cluster.members) : faults.healConnected())),
    pauseRepair: (isPaused) => run(() => faults.pauseRepair(isPaused, cluster.members)),
    /**
     * Heals a node and reads from all replicas, with background repair paused so that only the read can repair it. The
     * pause has a time limit, because the tab may close. Setting that to zero leaves an operator's own pause in place.
     */
    healAndRepair: (node, coordinator) =>
      run(async () => {
        try {
          await faults.pauseRepair(true, cluster.members, RECONNECT_TIMEOUT_MS);
          await faults.heal(node, cluster.members);
          await waitUntilUp(node, coordinator);
          return await send(experiment.read, { via: coordinator, r: 'all', repairs: true });
        } finally {
          await faults.pauseRepair(true, cluster.members, 0);
        }
      }),
  };
}

async function waitUntilUp(node, observer) {
  const deadline = Date.now() + RECONNECT_TIMEOUT_MS;
  while (Date.now() < deadline) {
    const { members } = await get('admin/members', {}, observer);
    if (members.some(({ name, state }) => name === node && state === 'up')) return;
    await new Promise((resolve) => setTimeout(resolve, 250));
  }
  throw new Error(`${observer} still considers ${node} down`);
}

// Sends requests at chosen consistency levels, injects faults, and shows what each replica does.

import { SLOW_DISK_MS, SLOW_MS, describeFaults, getDiskFault } from '../lib/faults.js';
import { byName, count, sentence } from '../lib/format.js';
import { useLab } from '../lib/lab.js';
import { useResource } from '../lib/resource.js';
import { html, useRef } from '../lib/ui.js';
import { Card, Checkbox, Failure, Loaded, Notice } from '../parts/basics.js';
import { Lesson } from '../parts/lesson.js';
import { Replicas } from '../parts/replicas.js';
import { RequestForm } from '../parts/request-form.js';
import { RequestLog } from '../parts/request-log.js';

export function QuorumPage({ params, cluster, access, labHistory }) {
  const hasRelay = !access.relay_refusal && access.can('monitor');
  const isAdmin = access.can('admin');
  const lab = useLab(params, cluster, access, hasRelay, labHistory);
  const { bucket, key } = lab.request;
  // The last key's copies stay, faded, until the next one's arrive. A shorter page could scroll under the pointer.
  const shown = useRef();
  if (lab.copies.data) shown.current = [...lab.copies.data].sort((a, b) => byName(a.node, b.node));
  const coordinators = hasRelay ? cluster.members.map((member) => member.name) : [];
  const controls = hasRelay ? (copy) => html`<${FaultControls} copy=${copy} lab=${isAdmin && lab} />` : undefined;
  const connected = cluster.members.find((member) => member.name === cluster.status.data?.node);
  const pause = html`<${Checkbox} label="Pause hints and anti-entropy" checked=${lab.isRepairPaused} onValue=${lab.pauseRepair} />`;
  return html`<h1 class="hidden">Try a quorum</h1>
    <div class="lab">
      <div class="stack">
        ${hasRelay && isAdmin && access.can('write') && cluster.members.length >= 3 &&
        html`<${Lesson} lab=${lab} members=${cluster.members} connectedTo=${cluster.status.data?.node} />`}
        <${RequestForm} request=${lab.request} onRequest=${lab.update} n=${shown.current?.length ?? 0} coordinators=${coordinators} lab=${lab} />
        ${!(hasRelay && isAdmin) &&
        html`<${OwnFaults} member=${isAdmin && connected} reason=${isAdmin ? access.relay_refusal : 'they need the admin right'} lab=${lab} />`}
      </div>
      <div class="stack">
        <${Card} title=${html`Replicas of <code class="key">${bucket}/${key}</code>`} aside=${hasRelay && isAdmin && pause}>
          ${lab.refusal
            ? html`<${Notice} tone="warn" title="This page cannot show this bucket">${lab.refusal}<//>`
            : html`<${Loaded} resource=${{ data: shown.current, error: lab.copies.error }}>
                ${(copies) => html`<div class=${lab.copies.data ? '' : 'outdated'}><${Replicas} copies=${copies} cluster=${cluster} footer=${controls} /></div>`}
              <//>`}
          <${Failure} error=${lab.error} />
        <//>
        <${RequestLog} entries=${lab.log} cluster=${cluster} />
      </div>
    </div>`;
}

/** The faults of the connected node, for a cluster whose other nodes the page cannot control. */
function OwnFaults({ member, reason, lab }) {
  const faults = member?.report?.faults;
  const isEnabled = Boolean(faults);
  const disk = useResource(() => isEnabled && getDiskFault(), [isEnabled], { intervalMs: 1000 });
  if (!isEnabled) return html`<${Notice} title="Faults are not available">${sentence(reason)}<//>`;
  return html`<${Card} title="Faults on ${member.name}">
    <p class="muted">${sentence(reason)}</p>
    <${FaultControls} copy=${{ node: member.name, faults, diskFault: disk.data }} lab=${lab} />
  <//>`;
}

/** Without a `lab`, it only describes the faults. */
function FaultControls({ copy: { node, faults = [], diskFault, hints = [] }, lab }) {
  const button = (label, action, title) =>
    html`<button class="small" aria-label="${label} ${node}" title=${title} aria-disabled=${lab.isBusy} onClick=${() => action(node)}>
      ${label}
    </button>`;
  return html`
    ${describeFaults(faults, diskFault).map((text) => html`<p class="flag bad">${text}</p>`)}
    ${hints.map((target) => html`<p class="flag info">Holds ${count(target.keys, 'hint')} for ${target.node}</p>`)}
    ${lab &&
    html`<div class="row controls">
      ${button('Cut', lab.cut, 'Drop all traffic with other nodes')}
      ${button('Slow', lab.slow, `Delay each message by ${SLOW_MS} ms`)}
      ${button('Slow disk', lab.slowDisk, `Delay each flush by ${SLOW_DISK_MS} ms`)}
      ${button('Hang disk', lab.hangDisk, 'Block every flush')}
      ${button('Heal', lab.heal, 'Clear its faults')}
    </div>`}
  `;
}

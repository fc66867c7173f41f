// The partitions and their owners, the place of a key, and the layout change in progress.

import { get } from '../lib/api.js';
import { count, number } from '../lib/format.js';
import { PLAYGROUND, getOwners, objectId } from '../lib/objects.js';
import { movement, partitionCounts } from '../lib/placement.js';
import { useResource } from '../lib/resource.js';
import { link, setParams } from '../lib/route.js';
import { html, useMemo } from '../lib/ui.js';
import { Card, Empty, Failure, Loaded, NoData, NodeName, State, TextField } from '../parts/basics.js';
import { LayoutChange, describeChanges } from '../parts/layout-change.js';
import { CloseUp, RingDrawing } from '../parts/ring-drawing.js';

export function RingPage(props) {
  const status = props.cluster.status.data;
  const ring = useResource(() => get('admin/ring'), [], { refreshOn: [status?.layout, status?.change?.complete] });
  return html`<h1 class="hidden">Ring</h1>
    <${Loaded} resource=${ring}>
      ${(data) =>
        data.partitions.length
          ? html`<${Ring} ring=${data} ...${props} />`
          : html`<div class="card"><${Empty} title="There is no ring yet">This node has not joined a cluster.<//></div>`}
    <//>`;
}

function Ring({ ring, params, cluster, access }) {
  const { bucket = PLAYGROUND, key = '', node } = params;
  const canLocate = key && !access.data_refusal && access.can('read', bucket);
  const states = cluster.members.map((member) => member.state).join();
  const locate = () => (canLocate ? getOwners(objectId(bucket, key)) : null);
  const place = useResource(locate, [bucket, key], { refreshOn: [ring, states] });
  const moves = useMemo(() => movement(ring), [ring]);
  const change = cluster.status.data?.change;
  const lastChange = change?.complete && change.changes.length > 0 && `Last change: ${describeChanges(change)}`;
  return html`<div class="columns">
    <${Card} title="Partitions and their owners" aside=${lastChange}>
      <${RingDrawing} ring=${ring} cluster=${cluster} place=${place.data} focus=${node} moving=${moves.partitions} />
      <p class="muted center">
        A key's hash picks a point on the ring. The bands at that point are its owners, the first one outermost. Nodes
        that are down are faded.
      </p>
    <//>
    <div class="stack">
      ${change && !change.complete && html`<${LayoutChange} change=${change} moves=${moves} cluster=${cluster} />`}
      <${Card} title="Find a key">
        <div class="fields">
          <${TextField} label="Bucket" placeholder=${PLAYGROUND} value=${params.bucket ?? ''} onValue=${(text) => setParams({ bucket: text })} />
          <${TextField} label="Key" placeholder="Type any key" value=${key} onValue=${(text) => setParams({ key: text })} />
        </div>
        ${key && access.data_refusal && html`<${NoData} access=${access} />`}
        ${key && !access.can('read', bucket) && html`<p class="muted">Finding a key needs the read right on bucket ${bucket}.</p>`}
        <${Failure} error=${place.error} />
        ${place.data && html`<${Placement} place=${place.data} object=${{ bucket, key }} cluster=${cluster} />`}
      <//>
      <${Card} title="Close-up" aside="Owners at the default N">
        <${CloseUp} ring=${ring} selected=${place.data?.partition} cluster=${cluster} />
      <//>
      <${Shares} ring=${ring} focus=${node} cluster=${cluster} />
    </div>
  </div>`;
}

function Placement({ place, object, cluster }) {
  const row = (owner, index) =>
    html`<tr>
      <td class="muted">Replica ${index + 1}</td>
      <th scope="row"><${NodeName} name=${owner.node} cluster=${cluster} /></th>
      <td class="muted">${owner.region} / ${owner.zone}</td>
      <td class="number"><${State} name=${owner.state} /></td>
    </tr>`;
  const fallbacks = place.fallbacks.map((fallback) => fallback.node);
  return html`<p>Token <code>${place.token}</code> is in partition <b>${place.partition}</b>.</p>
    <table aria-label="Replicas"><tbody>${place.owners.map(row)}</tbody></table>
    ${fallbacks.length > 0 && html`<p class="muted">Fallbacks for a sloppy quorum: ${fallbacks.join(', ')}</p>`}
    <div class="row links">
      <a href=${link('data', object)}>Open this key</a><a href=${link('quorum', object)}>Try a quorum on it</a>
    </div>`;
}

function Shares({ ring, focus, cluster }) {
  const counts = useMemo(() => partitionCounts(ring), [ring]);
  const share = ({ name, state }) =>
    html`<button aria-pressed=${name === focus} onClick=${() => setParams({ node: name === focus ? '' : name })}>
      <${NodeName} name=${name} cluster=${cluster} />
      ${state === 'down' ? html`<${State} name="down" />` : html`<span class="muted">${number(counts.get(name) ?? 0)}</span>`}
    </button>`;
  return html`<${Card} title="Partitions per node" aside=${count(ring.members.length, 'node')}>
    <div class="shares">${cluster.members.map(share)}</div>
    <p class="muted">Select a node to see only its partitions.</p>
  <//>`;
}

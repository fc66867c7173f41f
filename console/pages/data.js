// Browses buckets and keys.

import { get } from '../lib/api.js';
import { POLL_MS, USAGE_POLL_MS } from '../lib/cluster.js';
import { names } from '../lib/format.js';
import { escapeBytes, getBucket, toBase64 } from '../lib/objects.js';
import { useResource } from '../lib/resource.js';
import { link } from '../lib/route.js';
import { html, submitting, useState } from '../lib/ui.js';
import { Card, Empty, Loaded, TextField } from '../parts/basics.js';
import { queryOf } from '../parts/index-query.js';
import { KeyList } from '../parts/key-list.js';
import { Key } from '../parts/key.js';
import { NewKey } from '../parts/new-key.js';
import { Settings, summary } from '../parts/settings.js';
import { AllStatistics, Statistics } from '../parts/statistics.js';

const kind = ({ role, mode }) => (role === 'cache' ? 'cache' : mode);

export function DataPage({ params, cluster, access: { can } }) {
  const [changes, setChanges] = useState(0);
  const polled = useResource(() => get('v1/buckets', { all: true, statistics: true, allow_gaps: true }), [], { intervalMs: USAGE_POLL_MS });
  const usage = polled.error ? null : polled.data;
  const onChange = () => setChanges((before) => before + 1);
  return html`<h1 class="hidden">Data</h1>
    <div class="browser">
      <${Buckets} selected=${params.bucket} changes=${changes} />
      ${params.bucket
        ? html`<${Bucket} key=${params.bucket} ...${{ params, cluster, can, usage, changes, onChange }} />`
        : html`<div class="rest">
            ${usage?.buckets.length
              ? html`<${AllStatistics} ...${usage} />`
              : html`<div class="card"><${Empty} title="Choose a bucket">Then browse its keys by prefix.<//></div>`}
          </div>`}
    </div>`;
}

function Buckets({ selected, changes }) {
  const buckets = useResource(() => get('v1/buckets', { all: true, allow_gaps: true }), [], { refreshOn: [changes, selected] });
  const [typed, setTyped] = useState('');
  const item = (settings) =>
    html`<li>
      <a href=${link('data', { bucket: settings.bucket })} aria-current=${settings.bucket === selected}>
        <span>${settings.bucket}</span><span class="muted">${kind(settings)}</span>
      </a>
    </li>`;
  const list = ({ buckets: all, incomplete = [] }) => html`
    ${all.length > 0
      ? html`<ul class="list" aria-label="Buckets">${all.filter(({ bucket }) => bucket.includes(typed)).map(item)}</ul>`
      : html`<${Empty} title="No buckets yet">A bucket appears with its first key. Type a name and choose Open.<//>`}
    ${incomplete.length > 0 && html`<p class="muted">Buckets stored only on ${names(incomplete)} may be missing.</p>`}
  `;
  return html`<${Card} title="Buckets">
    <form class="fields" onSubmit=${submitting(() => (location.hash = link('data', { bucket: typed })))}>
      <${TextField} label="Bucket name" value=${typed} onValue=${setTyped} /><button>Open</button>
    </form>
    <${Loaded} resource=${buckets}>${list}<//>
  <//>`;
}

function Bucket({ params, cluster, can, usage, changes, onChange }) {
  const { bucket, group, start, end, reverse, cursor, prefix: typed, ...selection } = params;
  const range = params.index ? queryOf(params) : { start, end, reverse };
  const { key } = selection;
  const settings = useResource(() => getBucket(bucket), [], { intervalMs: POLL_MS });
  const [canRead, canWrite] = [can('read', bucket), can('write', bucket)];
  const prefix = typed ?? (group && group + (settings.data?.group_by ?? ''));
  const key_b64 = key ? toBase64(key) : params.key_b64;
  const label = key ?? escapeBytes(key_b64 ?? '');
  const detail = (data) =>
    key_b64
      ? html`<${Key} key=${key_b64} id=${{ bucket, key_b64 }} settings=${data} ...${{ label, canWrite, cluster, onChange }} />`
      : html`<div class="card"><${Empty} title="Choose a key">Then see its value, its siblings and each replica's copy.<//></div>`;
  return html`<${Card} title=${bucket} aside=${settings.data && summary(settings.data)}>
      ${settings.data
        ? html`<${Statistics} settings=${settings.data} ...${usage} />
            <${Settings} settings=${settings.data} canManage=${can('manage', bucket)} onReload=${settings.reload} />
            ${canRead
              ? html`<${KeyList} settings=${settings.data} selected=${key_b64} ...${{ prefix, range, cursor, selection, canWrite, changes }} />`
              : html`<${Empty} title="Keys need the read right" />`}`
        : html`<${Loaded} resource=${settings} />`}
    <//>
    <div class="stack detail">
      ${settings.data && canRead && (params.add && canWrite ? html`<${NewKey} settings=${settings.data} onChange=${onChange} />` : detail(settings.data))}
    </div>`;
}

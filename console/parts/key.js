// One key: its siblings, the actions on it, and each replica's copy.

import { POLL_MS } from '../lib/cluster.js';
import { count } from '../lib/format.js';
import { PATCH_EXAMPLES, getReplicas, patch, replace, sendObject } from '../lib/objects.js';
import { useAction, useResource } from '../lib/resource.js';
import { link } from '../lib/route.js';
import { html, useState } from '../lib/ui.js';
import { Card, Empty, Failure, Loaded, Notice } from './basics.js';
import { confirm } from './confirm.js';
import { PatchEditor, ValueEditor, putOf } from './editor.js';
import { Replicas } from './replicas.js';
import { FormattedValue, ValueFacts } from './value.js';

export function Key({ id, label, settings, cluster, onChange }) {
  const hasReplicas = settings.role !== 'cache';
  // The key is read once, so a write replaces only what the user has seen. Read repair would hide stale replicas.
  const read = useResource(() => sendObject('GET', id, { query: { repair: 'off' } }), []);
  const copies = useResource(() => (hasReplicas ? getReplicas(id) : null), [], { intervalMs: POLL_MS });
  const reload = () => [read, copies].forEach((resource) => resource.reload());
  const changed = () => {
    reload();
    onChange();
  };
  return html`
    <${Card} title=${html`<code class="key">${label}</code>`} aside=${html`<button class="small" onClick=${reload}>Read again</button>`}>
      ${read.data
        ? html`<${Failure} error=${read.error} /><${Versions} ...${{ id, label, settings }} object=${read.data} onChange=${changed} />`
        : html`<${Loaded} resource=${read} />`}
    <//>
    ${hasReplicas &&
    html`<${Card} title="Replicas" aside="Updated continuously, without read repair">
      <${Loaded} resource=${copies}>
        ${(data) => html`<${Replicas} copies=${data} cluster=${cluster} />`}
      <//>
    <//>`}
  `;
}

/** A cache shows its own expiry and deletes without a context, so a change from here could lose the stored value. */
const Backed = ({ id, backing }) =>
  html`<p class="muted">This is a cached copy. <a href=${link('data', { ...id, bucket: backing })}>Change it in ${backing}</a></p>`;

function Versions({ id, label, settings, object, onChange }) {
  const [editing, setEditing] = useState(false);
  const action = useAction();
  const { siblings } = object;
  const isPatched = settings.mode in PATCH_EXAMPLES;

  async function change(question, send) {
    if ((question && !(await confirm(question))) || !(await action.run(send))) return;
    setEditing(false);
    onChange();
  }
  const write = (verb, operation) => {
    const versions = siblings.length === 1 ? 'the value' : `the ${siblings.length} siblings`;
    const text = `This removes ${versions} that you read from ${label} in bucket ${id.bucket}. It cannot be undone.`;
    const question = siblings.length > 0 && { title: `${verb} this key?`, text, action: verb };
    return change(question, () => replace(id, settings, object, operation));
  };
  const apply = (body, idempotencyKey) => {
    const question = { title: 'Apply this change?', text: `${body} is applied to ${label}.`, action: 'Apply' };
    return change(question, () => patch(id, object, body, idempotencyKey));
  };
  const save = (operation) => write(siblings.length > 1 ? 'Resolve' : 'Overwrite', operation);
  const keep = (sibling) => write('Resolve', sibling.deleted ? { op: 'delete' } : putOf(sibling));

  const version = (sibling) =>
    html`<li class="stack">
      <${FormattedValue} sibling=${sibling} /><${ValueFacts} sibling=${sibling} />
      ${siblings.length > 1 && !editing && html`<div><button onClick=${() => keep(sibling)}>Keep this one</button></div>`}
    </li>`;
  const cancel = () => setEditing(false);
  return html`
    ${siblings.length === 0 && !editing && html`<${Empty} title="This key has no value">It was never written, was deleted or has expired.<//>`}
    ${siblings.length > 1 &&
    html`<${Notice} tone="warn" title=${count(siblings.length, 'sibling')}>
      These writes were concurrent, so none replaced another. Keep one, or merge them into a new value.
    <//>`}
    ${siblings.length > 0 && html`<ul class="siblings" aria-label="Siblings">${siblings.map(version)}</ul>`}
    <${Failure} error=${action.error} />
    ${editing && isPatched && html`<${PatchEditor} mode=${settings.mode} onSave=${apply} onCancel=${cancel} />`}
    ${editing && !isPatched && html`<${ValueEditor} object=${object} onSave=${save} onCancel=${cancel} />`}
    ${settings.backing && html`<${Backed} id=${id} backing=${settings.backing} />`}
    ${!editing && !settings.backing &&
    html`<div class="row actions">
      <button class="primary" onClick=${() => setEditing(true)}>${['Create', 'Edit'][siblings.length] ?? 'Merge'}</button>
      ${siblings.length > 0 && html`<button class="danger" onClick=${() => write('Delete', { op: 'delete' })}>Delete</button>`}
    </div>`}
  `;
}

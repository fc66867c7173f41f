// One key: its siblings, the actions on it, and each replica's copy.

import { POLL_MS } from '../lib/cluster.js';
import { deletion, editing, isAtomic, keeping, liveOf, useEdits } from '../lib/edits.js';
import { count, dateTime, quote } from '../lib/format.js';
import { indexWarning } from '../lib/indexes.js';
import { PATCH_EXAMPLES, getReplicas, patch, sendObject } from '../lib/objects.js';
import { useAction, useResource } from '../lib/resource.js';
import { link } from '../lib/route.js';
import { html, useEffect, useRef, useState } from '../lib/ui.js';
import { Card, Empty, Failure, Loaded, Notice } from './basics.js';
import { confirm } from './confirm.js';
import { PatchEditor, ValueEditor, mayCreate } from './editor.js';
import { Replicas } from './replicas.js';
import { FormattedValue, ValueFacts } from './value.js';

export function Key({ id, label, settings, canWrite, cluster, onChange }) {
  const hasReplicas = settings.role !== 'cache';
  // The key is read once, so a write replaces only what the user has seen. Read repair would hide stale replicas.
  const read = useResource(() => sendObject('GET', id, { query: { repair: 'off' } }), []);
  const copies = useResource(() => (hasReplicas ? getReplicas(id) : null), [], { intervalMs: POLL_MS });
  const reload = () => [read, copies].forEach((resource) => resource.reload());
  const changed = () => {
    reload();
    onChange();
  };
  // In a narrow or scrolled window, the value is not beside the key that was clicked.
  const card = useRef();
  useEffect(() => void card.current.scrollIntoView({ block: 'nearest' }), [Boolean(read.data)]);
  return html`
    <${Card} cardRef=${card} title=${html`<code class="key">${label}</code>`} aside=${html`<button class="small" onClick=${reload}>Read again</button>`}>
      ${read.data
        ? html`<${Failure} error=${read.error} /><${Versions} ...${{ id, label, settings, canWrite }} object=${read.data} onChange=${changed} />`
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

/** Says what a change does to a write that the user has not seen. */
function concurrencyRule(settings) {
  if (isAtomic(settings)) return 'If another client has changed the value since you read it, this fails and changes nothing.';
  if (settings.order_by) return `No value with a lower ${settings.order_by} replaces a higher one, and a deleted key cannot be written again.`;
  if (settings.mode === 'lww' || settings.role === 'cache') return 'It also removes any value that another client has written since you read the key.';
  return 'Whatever another client has written since you read the key stays.';
}

function Versions({ id, label, settings, canWrite, object, onChange }) {
  const [isEditing, setEditing] = useState(false);
  const action = useAction();
  const edit = useEdits(settings, object.etag);
  const { siblings } = object;
  const isPatched = settings.mode in PATCH_EXAMPLES;
  const isOffered = canWrite && !settings.backing && !isEditing;

  async function change(ask, send) {
    if (!(await action.run(async () => (await ask()) && send()))) return;
    setEditing(false);
    onChange();
  }
  const ask = (verb, effect, warning) => {
    const text = `This ${effect} in key ${label} of bucket ${id.bucket}, and cannot be undone. ${concurrencyRule(settings)}`;
    return confirm({ title: `${verb} this key?`, text, warning, action: verb });
  };
  const all = siblings.length === 1 ? 'the value' : `the ${siblings.length} siblings`;
  const remove = () => change(() => ask('Delete', `removes ${all}`), () => edit(id, object, deletion));
  const save = (put) =>
    change(
      async () => {
        const warning = await indexWarning(settings, put.value, liveOf(object));
        if (siblings.length === 0) return mayCreate(warning);
        return ask(siblings.length > 1 ? 'Resolve' : 'Overwrite', `replaces ${all}`, warning);
      },
      // Nothing else keeps a creation from replacing a rival's value there.
      () => edit(id, settings.mode === 'lww' && siblings.length === 0 ? null : object, editing(put, object, settings)),
    );
  const keep = (sibling) => {
    const effect = `keeps ${quote(sibling)}, written ${dateTime(sibling.written_at)}, and removes ${count(siblings.length - 1, 'other sibling')}`;
    const warning = sibling.expires_at && `That sibling expires on ${dateTime(sibling.expires_at)}. The key then has no value.`;
    return change(() => ask('Resolve', effect, warning), () => edit(id, object, sibling.deleted ? deletion : keeping(sibling)));
  };
  const apply = (body, idempotencyKey) => {
    const question = { title: 'Apply this change?', text: `${body} is applied to ${label}.`, action: 'Apply' };
    return change(() => confirm(question), () => patch(id, object, body, idempotencyKey));
  };

  const button = (text, style, run) => html`<button class=${style} aria-disabled=${action.isBusy} onClick=${() => action.isBusy || run()}>${text}</button>`;
  const version = (sibling) =>
    html`<li class="stack">
      <${FormattedValue} sibling=${sibling} /><${ValueFacts} sibling=${sibling} />
      ${siblings.length > 1 && isOffered && html`<div>${button('Keep this one', '', () => keep(sibling))}</div>`}
    </li>`;
  const form = { isBusy: action.isBusy, onCancel: () => setEditing(false) };
  return html`
    ${siblings.length === 0 && !isEditing && html`<${Empty} title="This key has no value">It was never written, was deleted or has expired.<//>`}
    ${siblings.length > 1 &&
    html`<${Notice} tone="warn" title=${count(siblings.length, 'sibling')}>
      These writes were concurrent, so none replaced another. ${canWrite && 'Keep one, or merge them into a new value.'}
    <//>`}
    ${siblings.length > 0 && html`<ul class="siblings" aria-label="Siblings">${siblings.map(version)}</ul>`}
    <${Failure} error=${action.error} />
    ${isEditing && isPatched && html`<${PatchEditor} mode=${settings.mode} onSave=${apply} ...${form} />`}
    ${isEditing && !isPatched && html`<${ValueEditor} object=${object} onSave=${save} ...${form} />`}
    ${settings.backing ? html`<${Backed} id=${id} backing=${settings.backing} />` : !canWrite && html`<p class="muted">This token may only read this bucket.</p>`}
    ${isOffered &&
    html`<div class="row actions">
      ${button(['Create', 'Edit'][siblings.length] ?? 'Merge', 'primary', () => setEditing(true))}
      ${siblings.length > 0 && button('Delete', 'danger', remove)}
    </div>`}
  `;
}

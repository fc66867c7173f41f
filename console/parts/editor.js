// Forms that change a key. The editor keeps the metadata of the siblings that it replaces.

import { collectionProblem } from '../lib/collections.js';
import { mayDiscard, useDraft } from '../lib/draft.js';
import { liveOf, putOf } from '../lib/edits.js';
import { compact, indent } from '../lib/json.js';
import { PATCH_EXAMPLES, randomKey } from '../lib/objects.js';
import { html, submitting, useEffect, useMemo, useRef, useState } from '../lib/ui.js';
import { Checkbox, Field, Notice, TextField } from './basics.js';
import { confirm } from './confirm.js';

const PATCH_HELP = {
  counter: 'Give the amount to add, which may be negative.',
  set: 'List the members to add or remove, such as "add": ["tea"].',
  map: 'Name the fields to change, such as "set": {"city": "Oslo"}, "increment": {"visits": 1} or "remove": ["city"].',
};

/** Returns the newest of these values with the metadata of all, or `undefined` if there is none. */
const mergeBase = (live) => live[0] && { ...live[0], meta: Object.assign({}, ...live.map((sibling) => sibling.meta).reverse()) };

/** Returns the editor's text for a value. JSON is indented only if removing the indentation restores every byte. */
function toDraft(value) {
  const isIndented = compact(value) === value && indent(value) !== value;
  const text = isIndented ? indent(value) : value.replace(/\r\n?/g, '\n');
  return { text, isIndented, isCrLf: text !== value && text.replaceAll('\n', '\r\n') === value };
}

const fromDraft = ({ text, isIndented, isCrLf }) => (isIndented ? compact(text) : isCrLf ? text.replaceAll('\n', '\r\n') : text);

/** A new value replaces nothing, so only a warning is worth a question. */
export const mayCreate = (warning) => !warning || confirm({ title: 'Save this value?', text: warning, action: 'Save' });

function TextArea({ label, onValue, ...rest }) {
  const area = useRef();
  useEffect(() => area.current.closest('.card').querySelector('.field > :is(input, textarea)').focus(), []);
  return html`<${Field} label=${label}>
    <textarea ref=${area} spellcheck=${false} onInput=${(event) => onValue(event.target.value)} ...${rest} />
  <//>`;
}

const Buttons = ({ action, isBusy, onCancel }) =>
  html`<div class="row">
    <button class="primary" aria-disabled=${isBusy}>${isBusy ? 'Saving…' : action}</button>
    <button type="button" disabled=${isBusy} onClick=${async () => (await mayDiscard()) && onCancel()}>Cancel</button>
  </div>`;

export function ValueEditor({ object, name = '', isBusy, onSave, onCancel }) {
  const live = liveOf(object);
  // A value that expires while it is being edited remains the draft's base.
  const last = useRef();
  const base = (last.current = mergeBase(live) ?? last.current);
  const [firstEtag] = useState(object.etag);
  // An untouched field follows the latest read.
  const [typed, setTyped] = useState();
  const [typedType, setType] = useState();
  const stored = useMemo(() => toDraft(base?.value ?? ''), [base?.value]);
  const draft = typed ?? stored;
  const value = fromDraft(draft);
  const isEdited = value !== fromDraft(stored);
  const setIndented = (isIndented) => setTyped({ isIndented, text: isIndented ? indent(value) : value });
  const storedType = base ? (base.content_type ?? '') : 'text/plain';
  const type = typedType ?? storedType;
  const [ttl, setTtl] = useState('');
  useDraft(isEdited || type !== storedType || ttl !== '' || name !== '');
  const problem = (isEdited || type !== storedType) && collectionProblem(type, value);
  const save = () =>
    problem ||
    onSave({
      ...(base ? putOf(base) : { op: 'put' }),
      // An untouched value keeps its exact bytes.
      ...((!base || isEdited) && { value, value_b64: undefined }),
      ...(ttl.trim() && { ttl: ttl.trim() }),
      content_type: type.trim() || undefined,
    });
  return html`<form class="stack" onSubmit=${submitting(save)}>
    ${isEdited && object.etag !== firstEtag &&
    html`<${Notice} tone="warn" title="The key has changed">Your text replaces the new value above.<//>`}
    <${TextArea} label="Value" rows="9" readonly=${isBusy} value=${draft.text} onValue=${(text) => setTyped({ ...draft, text })} />
    ${(stored.isIndented || draft.isIndented) &&
    html`<${Checkbox} label="Indent while editing; save on one line" checked=${draft.isIndented} onValue=${setIndented} />`}
    ${base && base.value === undefined && html`<p class="muted">The value is binary. Text typed here replaces it.</p>`}
    ${base?.value?.includes('\r') && !stored.isCrLf && html`<p class="muted">Editing turns carriage returns into line feeds.</p>`}
    ${object.siblings.length > 1 && html`<p class="muted">The result keeps the siblings' metadata and their longest TTL.</p>`}
    ${problem && html`<${Notice} tone="warn" title="This value cannot be saved">${problem}<//>`}
    <div class="fields">
      <${TextField} label="Content type" readonly=${isBusy} value=${type} onValue=${setType} />
      <${TextField} label="TTL, such as 90s or never" readonly=${isBusy} placeholder=${live.length ? 'unchanged' : "the bucket's default"} value=${ttl} onValue=${setTtl} />
    </div>
    <${Buttons} action="Save" isBusy=${isBusy} onCancel=${onCancel} />
  </form>`;
}

export function PatchEditor({ mode, name = '', isBusy, onSave, onCancel }) {
  const [body, setBody] = useState(PATCH_EXAMPLES[mode]);
  useDraft(body !== PATCH_EXAMPLES[mode] || name !== '');
  // Applying the same change again after an unknown outcome must not count it twice.
  const idempotencyKey = useMemo(() => randomKey(), [body, name]);
  return html`<form class="stack" onSubmit=${submitting(() => onSave(body, idempotencyKey))}>
    <p class="muted">A ${mode} is not overwritten. ${PATCH_HELP[mode]}</p>
    <${TextArea} label="Change, as JSON" rows="3" readonly=${isBusy} value=${body} onValue=${setBody} />
    <${Buttons} action="Apply" isBusy=${isBusy} onCancel=${onCancel} />
  </form>`;
}

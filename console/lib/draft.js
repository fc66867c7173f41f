// Asks before the editor's unsaved text is lost. At most one editor is open.

import { confirm } from '../parts/confirm.js';
import { toBase64 } from './objects.js';
import { useEffect } from './ui.js';

let hasDraft = false;
addEventListener('beforeunload', (event) => hasDraft && event.preventDefault());

export function useDraft(isUnsaved) {
  hasDraft = isUnsaved;
  useEffect(() => () => (hasDraft = false), []);
}

export const mayDiscard = () =>
  !hasDraft || confirm({ title: 'Discard your draft?', text: 'It has not been saved.', action: 'Discard' });

const editorOf = ({ page, params: { bucket, key, key_b64, add } }) => [page, bucket, key ? toBase64(key) : key_b64, add].join();

export const mayNavigate = (from, to) => editorOf(from) === editorOf(to) || mayDiscard();

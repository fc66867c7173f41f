// The dialog that a destructive action waits for.

import { html, useEffect, useRef, useState } from '../lib/ui.js';

let show;

/** Asks a question, and resolves to whether the user chose `action`. */
export const confirm = (question) => new Promise((resolve) => show({ ...question, resolve }));

export function Confirmation() {
  const [question, setQuestion] = useState();
  const dialog = useRef();
  show = setQuestion;
  useEffect(() => dialog.current?.showModal(), [question]);
  if (!question) return null;
  const answer = (isConfirmed) => {
    dialog.current.close();
    setQuestion(undefined);
    question.resolve(isConfirmed);
  };
  return html`<dialog ref=${dialog} aria-labelledby="question" onCancel=${() => answer(false)}>
    <h2 id="question">${question.title}</h2>
    <p>${question.text}</p>
    ${question.warning && html`<p class="flag warn">${question.warning}</p>`}
    <div class="row end">
      <button onClick=${() => answer(false)}>Cancel</button>
      <button class="primary danger" onClick=${() => answer(true)}>${question.action}</button>
    </div>
  </dialog>`;
}

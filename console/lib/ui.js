// Preact with htm templates. An interpolated string always becomes text, never markup.

import htm from '../vendor/htm.js';
import { useRef, useState } from '../vendor/hooks.js';
import { h } from '../vendor/preact.js';

export { render } from '../vendor/preact.js';
export { useEffect, useMemo, useRef, useState } from '../vendor/hooks.js';

export const html = htm.bind(h);

/** Returns a submit handler that stays on the page. */
export const submitting = (action) => (event) => {
  event.preventDefault();
  action();
};

/**
 * Returns the text of a field and its setter. The text follows `value`, unless that only echoes something typed earlier,
 * which would undo the keys pressed since.
 */
export function useTyped(value) {
  const [, refresh] = useState();
  const field = useRef({ value, text: value, typed: [] }).current;
  if (value !== field.value) {
    const text = field.typed.includes(value) ? field.text : value;
    Object.assign(field, { value, text, typed: [text] });
  }
  const setText = (text) => {
    field.typed.push((field.text = text));
    refresh({});
  };
  return [field.text, setText];
}

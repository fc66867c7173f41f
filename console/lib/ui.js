// Preact with htm templates. An interpolated string always becomes text, never markup.

import htm from '../vendor/htm.js';
import { h } from '../vendor/preact.js';

export { render } from '../vendor/preact.js';
export { useEffect, useMemo, useRef, useState } from '../vendor/hooks.js';

export const html = htm.bind(h);

/** Returns a submit handler that stays on the page. */
export const submitting = (action) => (event) => {
  event.preventDefault();
  action();
};

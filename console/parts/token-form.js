// Asks for a token, and checks that the node knows it.

import { request } from '../lib/api.js';
import { useAction } from '../lib/resource.js';
import { html, submitting, useState } from '../lib/ui.js';
import { Failure, Notice, TextField } from './basics.js';

export function TokenForm({ isRejected, onToken }) {
  const [token, setToken] = useState('');
  const action = useAction();
  async function check() {
    if (!/^[ -~]+$/.test(token.trim())) throw new Error('a token has only printable ASCII characters');
    await request('GET', 'console/access.json', { headers: { Authorization: `Bearer ${token.trim()}` } });
    onToken(token.trim());
  }
  return html`<main class="sign-in">
    <form class="card" onSubmit=${submitting(() => action.run(check))}>
      <h1 class="brand"><img src="icon.svg" alt="" />Quorate</h1>
      <p class="muted">
        This node needs a token. The console can do only what the token allows, and forgets it when you close this tab.
      </p>
      ${isRejected && html`<${Notice} tone="warn" title="The node no longer accepts your token">It was revoked or has expired.<//>`}
      <${TextField} label="Token" type="password" required autofocus value=${token} onValue=${setToken} />
      <${Failure} error=${action.error} />
      <button class="primary">Open the console</button>
    </form>
  </main>`;
}

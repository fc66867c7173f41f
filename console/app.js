// The frame around every page: navigation, the token prompt and the warning when the node does not respond.

import { getAccess, session } from './lib/api.js';
import { POLL_MS, useCluster } from './lib/cluster.js';
import { mayDiscard, mayNavigate } from './lib/draft.js';
import { time } from './lib/format.js';
import { useLabHistory } from './lib/lab-history.js';
import { useResource } from './lib/resource.js';
import { link, useRoute } from './lib/route.js';
import { html, render, useEffect, useRef, useState } from './lib/ui.js';
import { BusiestPage } from './pages/busiest.js';
import { DataPage } from './pages/data.js';
import { OverviewPage } from './pages/overview.js';
import { QuorumPage } from './pages/quorum.js';
import { RingPage } from './pages/ring.js';
import { Loaded, NoData, Notice, State } from './parts/basics.js';
import { Confirmation } from './parts/confirm.js';
import { TokenForm } from './parts/token-form.js';

const PAGES = [
  { name: 'overview', title: 'Overview', Page: OverviewPage },
  { name: 'ring', title: 'Ring', Page: RingPage },
  { name: 'data', title: 'Data', Page: DataPage, usesData: true },
  { name: 'busiest', title: 'Busiest', Page: BusiestPage, usesData: true },
  { name: 'quorum', title: 'Try a quorum', Page: QuorumPage, usesData: true },
];

function App() {
  const access = useResource(getAccess, [], { intervalMs: POLL_MS });
  const [hasToken, setHasToken] = useState(session.hasToken());
  const setToken = (token) => {
    session.setToken(token);
    setHasToken(session.hasToken());
  };
  return html`<${Loaded} resource=${access.data ? { data: access.data } : access}>
    ${(rules) =>
      rules.needs_token && !hasToken
        ? html`<${TokenForm} onToken=${setToken} />`
        : html`<${Console} access=${rules} isOffline=${access.error} signOut=${hasToken && (() => setToken(null))} />`}
  <//>`;
}

function Console({ access, isOffline, signOut }) {
  const route = useRoute(mayNavigate);
  const cluster = useCluster();
  const status = cluster.status.data;
  const current = PAGES.find((page) => page.name === route.page) ?? PAGES[0];
  const labHistory = useLabHistory();
  // The navigation returns to each page's last selection.
  const selections = useRef({ quorum: { bucket: labHistory.lesson.bucket, key: labHistory.lesson.key } }).current;
  selections[current.name] = route.params;
  const main = useRef();
  useEffect(() => {
    document.title = [current.title, status?.node, 'Quorate'].filter(Boolean).join(' · ');
  }, [current, status?.node]);

  return html`
    <button class="skip" onClick=${() => main.current.focus()}>Skip to content</button>
    <header class="top">
      <a class="brand" href=${link('overview')}><img src="icon.svg" alt="" />Quorate</a>
      <nav aria-label="Pages">
        ${PAGES.map(
          (page) =>
            html`<a href=${link(page.name, selections[page.name])} aria-current=${page === current && 'page'}>${page.title}</a>`,
        )}
      </nav>
      <div class="row">
        ${status && html`<span class="muted">Connected to <b>${status.node}</b></span>`}
        ${(status || isOffline) && html`<${State} name=${isOffline ? 'unreachable' : status.health} />`}
        ${signOut && html`<button class="small" onClick=${async () => (await mayDiscard()) && signOut()}>Forget token</button>`}
      </div>
    </header>
    <main ref=${main} tabindex="-1">
      ${isOffline &&
      html`<${Notice} tone="bad" title="${status?.node ?? 'The node'} does not respond">
        ${cluster.status.at && `Its last report was at ${time(cluster.status.at)}. `}The console keeps
        trying. Other nodes serve the same console on their admin ports.
      <//>`}
      <div class="stack ${isOffline ? 'outdated' : ''}">
        ${current.usesData && access.data_refusal
          ? html`<${NoData} access=${access} />`
          : html`<${current.Page} params=${route.params} ...${{ cluster, access, labHistory }} />`}
      </div>
    </main>
    <${Confirmation} />
  `;
}

render(html`<${App} />`, document.getElementById('app'));

// Drives the console in headless Chromium. QUORATE_CHROMIUM names the program. If QUORATE_CONSOLE_DIR is set, the
// browser loads the scripts and styles from there instead of from the binary.

import assert from 'node:assert/strict';
import { after, before, it } from 'node:test';
import { chromium } from 'playwright-core';
import { PATIENCE_MS } from './nodes.js';

const DIRECTORY = process.env.QUORATE_CONSOLE_DIR;

const serveFromDirectory = (route) => route.fulfill({ path: route.request().url().replace(/^.*\/console/, DIRECTORY) });

/**
 * Returns a function that defines a test with a fresh tab. The test fails if the page logs an error, breaks its content
 * security policy or requests anything from more than `ports` ports of the node. Chromium also logs every request that
 * fails, so a test passes the statuses that it expects as `failures`.
 */
export function browserTests() {
  let browser;
  before(async () => {
    const args = ['--no-proxy-server', '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1'];
    browser = await chromium.launch({ executablePath: process.env.QUORATE_CHROMIUM, args });
  });
  after(() => browser.close());
  return (name, body, { failures, ports = 1 } = {}) =>
    it(name, async (test) => {
      const page = await browser.newPage({ ignoreHTTPSErrors: true });
      page.setDefaultTimeout(PATIENCE_MS);
      if (DIRECTORY) await page.route(/\/console\/.*\.(js|css)$/, serveFromDirectory);
      const [errors, origins] = [[], new Set()];
      page.on('pageerror', (error) => errors.push(error.stack));
      page.on('request', (request) => origins.add(new URL(request.url()).origin));
      page.on('console', (message) => {
        const isExpected = message.text().startsWith('Failed to load resource') && failures?.test(message.text());
        if (!isExpected) errors.push(`${message.text()} (${message.location().url})`);
      });
      try {
        await body(page, test);
      } catch (error) {
        test.diagnostic([...errors, await page.locator('body').innerText()].join('\n'));
        throw error;
      } finally {
        await page.close();
      }
      assert.deepEqual(errors, []);
      assert.equal(origins.size, ports);
    });
}

export const open = (page, admin, name, params) => page.goto(`${admin}/console/#/${name}?${new URLSearchParams(params)}`);
export const click = (scope, name) => scope.getByRole('button', { name, exact: true }).click();
export const goTo = (page, title) => page.getByRole('navigation').getByRole('link', { name: title }).click();
export const fill = (scope, label, text) => scope.getByLabel(label, { exact: true }).fill(text);
export const labelled = (scope, label) => scope.getByLabel(label, { exact: true });
export const see = (scope, text) => scope.getByText(text).first().waitFor();
export const confirm = (page, action) => click(page.getByRole('dialog'), action);

// node check.js PHASE: opens every page in light, dark and narrow windows, and saves screenshots. It fails on a console error,
// a violation of the content security policy, a request to another host, horizontal overflow, or missing content.
const assert = require("assert/strict");
const { readFileSync } = require("fs");
const { chromium } = require("playwright-core");

const phase = process.argv[2];
const { CONSOLE, CHROMIUM, SCREENSHOTS, PAGES } = process.env;
const token = (who) => readFileSync(`${who}.token`, "utf8").trim();
const failures = [];

const WINDOWS = {
  light: { colorScheme: "light", viewport: { width: 1360, height: 900 } },
  dark: { colorScheme: "dark", viewport: { width: 1360, height: 900 } },
  narrow: { colorScheme: "light", viewport: { width: 390, height: 844 } },
};

// Returns each page's name, its address, and what it shows when healthy and when two stores are down.
async function pages() {
  const headers = { authorization: `Bearer ${token("admin")}` };
  const json = async (path) => (await fetch(`${CONSOLE}${path}&format=json`, { headers })).json();
  const store = (await json("/stores?q=zone-1")).stores.rows[0].id;
  const shard = (await json("/shards?table=shop-orders&sort=id")).shards.data.rows[0].metadata.name;
  const plan = (await json("/plans?q=scale")).plans.data.rows[0]?.name;
  return [
    ["overview", "/?range=15m", /The cluster is healthy[^]*shop-orders/, /shards are unavailable[^]*Disconnected/],
    ["requests", "/requests", /Serving[^]* ms/, /Unavailable/],
    ["requests-by-table", "/requests?view=tables", /shop-orders\s+Serving\s+[\d.]+\/s\s+[\d.]+ ms/, /200 tables[^]*Unavailable/],
    ["processes", "/processes", /router\s+Up\s+\d+\.\d+\.\d+/, /Silent[^]*Silent[^]*Up/],
    ["events", "/events", /role proxy is running/, /Problem\s+store \d+ at/],
    ["backups", "/backups", /nightly\s+Fresh[^]*backup of table shop-carts/, /hourly\s+Stale[^]*bucket is full/],
    ["keys", "/keys?table=shop-orders", /<img src=x onerror=alert\(2\)>\s+<script>alert\(1\)<\/script>\\x00\\xff/, /not answered in time|cannot be read/],
    ["storeclusters", "/storeclusters", /default\s+Healthy/, /default\s+Unavailable/],
    ["storecluster", "/storeclusters/default?range=15m", /3 of 3[^]*Forecast/, /1 of 3/],
    ["stores", "/stores", /Up[^]*zone-2/, /Down[^]*Down[^]*Up/],
    ["store", `/stores/${store}?range=15m`, /stop now\?\s+Yes/, /stop now\?\s+No/],
    ["tables", "/tables?sort=name", /billing-events\s+Ready/, /billing-events\s+Unavailable/],
    ["table", "/tables/shop-orders?range=15m", /10 of 10 shards have a leader/, /ShardsUnavailable/],
    ["heatmap", "/heatmap?table=shop-orders&range=15m", /Hottest ranges[^]*order\/1/, /by key range/],
    ["shards", "/shards?q=shop", /Healthy\s+shop-carts/, /Unavailable\s+shop-carts/],
    ["shard", `/shards/${shard}`, /Leader[^]*is healthy/, /is not healthy/],
    ["links", "/links", /undb link add/, /undb link add/],
    ["forecasts", "/forecasts?q=shop", /shop-orders[^]*too little history/, /shop-orders/],
    ["plans", "/plans", /scale default from 3 to/, /scale default from 3 to/],
    ["plan", `/plans/${plan}`, /Step 1: scale default[^]*Peak CPU/, /Step 1: scale default/],
    ["activity", "/activity", /propose plan/, /Audit log/],
  ].filter(([name]) => new RegExp(PAGES ?? "").test(name));
}

async function logIn(browser, who, options) {
  const page = await (await browser.newContext({ baseURL: CONSOLE, ...options })).newPage();
  // Chromium reports violations of the content security policy as console errors.
  page.on("console", (line) => line.type() === "error" && failures.push(`${page.url()}: ${line.text()}`));
  page.on("dialog", (dialog) => failures.push(`${page.url()} ran a script from a record`) && dialog.dismiss());
  page.on("pageerror", (error) => failures.push(`${page.url()}: ${error}`));
  page.on("request", (request) => request.url().startsWith(CONSOLE) || failures.push(`requested ${request.url()}`));
  await page.goto("/tables");
  if (who === "ann") await page.screenshot({ path: `${SCREENSHOTS}/login.png` });
  await page.getByLabel("Token").fill(token(who));
  await page.keyboard.press("Enter");
  await page.waitForURL("/tables");
  return page;
}

async function check(page, name, path, expected) {
  await page.goto(path);
  const text = await page.innerText("main");
  if (!expected.test(text)) failures.push(`${name} lacks ${expected}:\n${text}`);
  const overflow = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
  if (overflow > 0) failures.push(`${name} overflows by ${overflow} px`);
  await page.screenshot({ path: `${SCREENSHOTS}/${phase}-${name}.png`, fullPage: true });
  return text;
}

async function checkInteraction(browser) {
  const page = await logIn(browser, "admin", WINDOWS.light);
  await page.goto("/tables/shop-orders?range=15m");
  await page.locator(".plot").first().focus();
  for (let n = 0; n < 3; n++) await page.keyboard.press("ArrowLeft");
  assert.match(await page.innerText(".tooltip"), /UTC\s+Reads\s*[\d.]+k?\/s/);
  await page.screenshot({ path: `${SCREENSHOTS}/tooltip.png` });
  await page.goto("/heatmap?table=shop-orders&range=15m");
  await page.locator(".plot").hover({ position: { x: 5, y: 5 } });
  assert.match(await page.innerText(".tooltip"), /From\s*start\s+To\s*order\/1/);

  await page.goto("/");
  await page.getByRole("link", { name: /^plan-/ }).click();
  await page.getByRole("button", { name: "Approve" }).focus();
  await page.keyboard.press("Enter");
  await page.locator("h1 .badge", { hasText: "Waiting" }).waitFor();
  assert.match(await page.innerText("main"), /set spec.replicas of StoreCluster default/);
  await page.screenshot({ path: `${SCREENSHOTS}/plan-approved.png` });

  await page.goto("/tables?sort=name");
  await page.getByRole("button", { name: "Theme" }).click();
  await page.reload();
  assert.equal(await page.getAttribute("html", "data-theme"), "dark");
  const link = page.getByRole("link", { name: "shop-carts" });
  await link.focus();
  const before = await page.$("main h1");
  await page.waitForFunction((old) => !old.isConnected, before);
  assert.equal(await page.evaluate(() => document.activeElement.tagName), "A", "a refresh keeps the focus");
  await page.getByRole("button", { name: "Log out" }).click();
  await page.waitForURL("/login");

  const plain = await logIn(browser, "admin", { javaScriptEnabled: false });
  await plain.getByRole("searchbox").fill("shop");
  await plain.keyboard.press("Enter");
  await plain.waitForURL(/q=shop/);
  await plain.getByRole("link", { name: "Table", exact: true }).click();
  await plain.waitForURL(/sort=name/);
  assert.deepEqual(await plain.locator("td:first-child").allInnerTexts(), ["shop-carts", "shop-orders"]);
}

async function checkTenant(browser) {
  const page = await logIn(browser, "ann", WINDOWS.light);
  for (const path of ["/", "/tables", "/tables/shop-orders", "/heatmap", "/shards", "/shards?table=shop-orders", "/forecasts"]) {
    const name = `tenant${path.replace(/\W+/g, "-")}`;
    assert.doesNotMatch(await check(page, name, path, /shop-orders/), /billing/);
  }
  assert.equal((await page.request.get("/tables/billing-events")).status(), 404);
  assert.equal((await page.request.get("/stores")).status(), 403);

  await page.goto("/keys");
  await page.getByLabel("Table", { exact: true }).fill("shop-orders");
  await page.getByLabel("Prefix").fill("order/");
  await page.keyboard.press("Enter");
  await page.waitForURL(/prefix=order/);
  const firstKey = () => page.innerText("td:first-child");
  const before = await firstKey();
  await page.getByRole("link", { name: "Next" }).click();
  await page.waitForURL(/from=/);
  assert.ok((await firstKey()) > before, "the next page has later keys");
  await page.locator("td:first-child a").first().click();
  await page.waitForURL(/key=/);
  assert.match(await page.innerText("table"), /x{1000}/);
  await check(page, "tenant-keys-refused", "/keys?table=billing-events", /may not read/);
  assert.equal((await page.request.get("/keys?table=billing-events&format=json")).status(), 403);
}

async function checkOneCause(browser) {
  const page = await logIn(browser, "admin", WINDOWS.light);
  await check(page, "overview", "/", /Disconnected[^]*200 tables[^]*no other store can take/);
  assert.equal((await (await page.request.get("/?format=json")).json()).health.problems.length, 1);
}

(async () => {
  const args = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update"];
  const browser = await chromium.launch({ executablePath: CHROMIUM, args });
  try {
    // The console reuses an answer for 2 seconds, and samples every 5.
    await new Promise((resolve) => setTimeout(resolve, 6000));
    if (phase === "store-down") await checkOneCause(browser);
    const all = await pages();
    for (const [window, options] of phase === "store-down" ? [] : Object.entries(WINDOWS)) {
      const page = await logIn(browser, "admin", options);
      for (const [name, path, healthy, storesDown] of all) {
        const expected = { healthy, "stores-down": storesDown, "control-down": /control plane does not answer[^]* ago/ };
        await check(page, `${name}-${window}`, path, expected[phase]);
      }
      await page.close();
    }
    if (phase === "healthy" && !PAGES) await checkInteraction(browser);
    if (phase === "healthy") await checkTenant(browser);
  } finally {
    await browser.close();
    for (const failure of failures) console.error(failure);
  }
  console.log(`console: ${phase}: ${failures.length} failures`);
  process.exitCode = failures.length ? 1 : 0;
})();

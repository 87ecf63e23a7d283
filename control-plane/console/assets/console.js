// @ts-check
// Pages work without this. It keeps them current, copies commands, and streams the response of a model.

/** @param {string} id */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/**
 * Rows have keys, so that a focused button never comes to mean the row that has taken its place.
 * @param {Node} node
 */
const kind = (node) => node.nodeName + (node instanceof HTMLElement ? (node.dataset.key ?? "") : "");

/**
 * Changes only what differs, so that focus, selection and typed text stay, and screen readers keep their place.
 * @param {Node} old
 * @param {Node} fresh
 */
function morph(old, fresh) {
  if (!(old instanceof Element && fresh instanceof Element)) {
    if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
    return;
  }
  if (old instanceof HTMLDetailsElement) fresh.toggleAttribute("open", old.open);
  for (const name of old.getAttributeNames()) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  const wanted = [...fresh.childNodes].filter(matters);
  const kinds = new Set(wanted.map(kind));
  for (const child of Array.from(old.childNodes)) if (!matters(child) || !kinds.has(kind(child))) child.remove();
  wanted.forEach((child, at) => {
    const present = old.childNodes[at];
    if (present && kind(present) === kind(child)) morph(present, child);
    else old.insertBefore(child, present ?? null);
  });
  while (old.childNodes.length > wanted.length) old.lastChild?.remove();
}

/**
 * Line breaks between rows would shift all rows behind a removed one.
 * @param {Node} node
 */
const matters = (node) => !(node instanceof Text && node.parentNode?.nodeName === "TBODY");

async function refresh() {
  const main = byId("main");
  try {
    const response = await fetch(location.href, { headers: { "rhumb-refresh": "1" }, signal: AbortSignal.timeout(8000) });
    // The session has ended, and this address now shows the login.
    if (response.status === 401) return location.reload();
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    const fresh = page.getElementById("main");
    if (!fresh) throw new Error(`status ${response.status}`);
    morph(main, fresh);
    document.title = page.title;
    byId("offline").hidden = true;
  } catch {
    const text = `The console does not respond. This is the state of ${main.dataset.now} UTC.`;
    if (byId("offline").textContent !== text) byId("offline").textContent = text;
    byId("offline").hidden = false;
  }
}

/** @param {HTMLElement} toggle */
async function keepCurrent(toggle) {
  const isOn = () => toggle.ariaPressed === "true";
  toggle.hidden = false;
  toggle.addEventListener("click", () => (toggle.ariaPressed = String(!isOn())));
  for (let began = performance.now(); ; ) {
    const pause = 1000 * Number(byId("main").dataset.refresh) - (performance.now() - began);
    if (Number.isNaN(pause)) return (toggle.hidden = true);
    await new Promise((resolve) => setTimeout(resolve, pause));
    began = performance.now();
    if (isOn() && !document.hidden) await refresh();
  }
}

/**
 * The data of each server-sent event.
 * @param {ReadableStream} body
 */
async function* events(body) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = "", part; !(part = await reader.read()).done; ) {
    const lines = (rest + part.value).split("\n");
    rest = lines.pop() ?? "";
    yield* lines.filter((line) => line.startsWith("data:")).map((line) => line.slice(5).trim());
  }
}

/**
 * Returns a summary.
 * @param {HTMLFormElement} form
 * @param {AbortSignal} signal
 */
async function tryModel(form, signal) {
  const began = performance.now();
  const body = new URLSearchParams([...new FormData(form)].map(([name, value]) => [name, String(value)]));
  const response = await fetch(form.action, { method: "POST", body, signal });
  const id = response.headers.get("x-request-id");
  Object.assign(byId("explain"), { href: `/console/requests?id=${encodeURIComponent(id ?? "")}`, hidden: !id });
  if (!response.ok || !response.body) {
    const said = await response.json().catch(() => undefined);
    throw new Error(said?.error?.message ?? (response.status === 401 ? "your session has ended" : `status ${response.status}`));
  }
  let firstMs, tokens;
  for await (const data of events(response.body)) {
    if (data === "[DONE]") return `${tokens ?? "Some"} tokens, the first after ${Math.round(firstMs ?? 0)} ms.`;
    const { error, choices, usage } = JSON.parse(data);
    if (error) throw new Error(error.message);
    const text = choices?.[0]?.delta?.content;
    if (text) firstMs ??= performance.now() - began;
    byId("response").append(text ?? "");
    tokens = usage?.completion_tokens ?? tokens;
  }
  throw new Error("the response was cut off");
}

if (byId("live")) keepCurrent(byId("live"));
// On a phone, the navigation scrolls sideways.
const current = document.querySelector("header [aria-current]");
if (current instanceof HTMLElement) current.parentElement?.scrollTo({ left: current.offsetLeft - innerWidth / 3 });

let running = new AbortController();
byId("try")?.addEventListener("submit", async (event) => {
  event.preventDefault();
  running.abort();
  const { signal } = (running = new AbortController());
  byId("response").textContent = "";
  byId("result").textContent = "Waiting for the response…";
  const form = /** @type {HTMLFormElement} */ (event.target);
  const result = await tryModel(form, signal).catch((error) => `Failed: ${error.message}`);
  if (!signal.aborted) byId("result").textContent = result;
});

byId("reason")?.addEventListener("input", ({ target }) => {
  const reason = /** @type {HTMLInputElement} */ (target).value.trim();
  byId("reason-option").textContent = reason && ` --reason='${reason.replaceAll("'", "'\\''")}'`;
});

document.addEventListener("click", async ({ target }) => {
  const command = target instanceof Element && target.matches(".copy") && target.previousElementSibling;
  if (!command) return;
  getSelection()?.selectAllChildren(command);
  const copied = navigator.clipboard.writeText(command.textContent ?? "");
  byId("copied").textContent = await copied.then(() => "Copied.", () => "Selected; copy it with the keyboard.");
});

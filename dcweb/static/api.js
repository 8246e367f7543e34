// Requests to api/v1. An exported file answers them from its embedded data.

/** @typedef {{mode: string, user: string, host: string, job: string | null,
 *   cluster: {name: string, connected: boolean, error: string | null} | null,
 *   can: {control: boolean, operate: boolean}}} Info */
/** @typedef {Record<string, any>} Row An object of an answer, as openapi.json describes it. */
/** @typedef {Record<string, string | number | null | undefined>} Query */

const TIMEOUT_MS = 20_000;
const ASKING_MS = 500;
const TOKEN_KEY = `dc-token ${location.pathname}`;
const exported = JSON.parse(document.getElementById("dc-export")?.textContent ?? "null");
export const isExport = exported !== null;

export class ApiError extends Error {
  /** @param {number} status 0 if dcweb did not answer. @param {string} message */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** A setting of this tab or browser. Works, until a reload, also where the browser forbids storage. */
export class Stored {
  /** @param {"sessionStorage" | "localStorage"} storage @param {string} key */
  constructor(storage, key) {
    this.key = key;
    try {
      this.storage = window[storage];
    } catch {
      this.storage = null;
    }
    this.value = this.storage?.getItem(key) ?? null;
  }

  /** @param {string} value */
  set(value) {
    this.value = value;
    this.storage?.setItem(this.key, value);
  }
}

const token = new Stored("sessionStorage", TOKEN_KEY);

/** Tabs that have access pass the token to new ones, so that it is never stored beyond the life of a tab. */
const otherTabs = isExport ? null : new BroadcastChannel(TOKEN_KEY);
let hasAccess = false;
let onToken = () => {};
otherTabs?.addEventListener("message", ({ data }) => {
  if (data === null && hasAccess) otherTabs.postMessage(token.value ?? "");
  if (!data || hasAccess) return;
  token.set(data);
  onToken();
});

/** @returns {Promise<boolean>} Whether another tab has given its token. */
function askOtherTabs() {
  return new Promise((resolve) => {
    onToken = () => resolve(true);
    setTimeout(() => resolve(false), ASKING_MS);
    otherTabs.postMessage(null);
  });
}

/** Moves the link's token from the address bar to this tab's storage. */
export function takeToken() {
  const found = /^#token=([\x21-\x7e]+)$/.exec(location.hash);
  if (!found) return;
  token.set(found[1]);
  history.replaceState(null, "", "#/");
}

/** @param {Query} query @returns {string} Empty, or with a leading "?". */
export function queryString(query) {
  const given = Object.entries(query).filter(([, value]) => value != null && value !== "");
  return given.length ? `?${new URLSearchParams(given.map(([name, value]) => [name, String(value)]))}` : "";
}

/** @param {string} route @param {string} method @param {object} [body] @param {"json" | "blob"} [as] */
async function request(route, method, body, as = "json", mayAsk = true) {
  const headers = new Headers(body ? { "Content-Type": "application/json" } : {});
  if (token.value) headers.set("X-DC-Token", token.value);
  const signal = as === "json" ? AbortSignal.timeout(TIMEOUT_MS) : undefined;
  let response;
  try {
    response = await fetch(`api/v1/${route}`, {
      method,
      headers,
      signal,
      body: JSON.stringify(body),
      cache: "no-store",
    });
    hasAccess = response.ok || (hasAccess && response.status !== 401);
    if (response.ok) return await response[as]();
  } catch {
    throw new ApiError(0, "dcweb does not answer");
  }
  if (response.status === 401 && mayAsk && (await askOtherTabs())) return request(route, method, body, as, false);
  const message = (await response.json().catch(() => null))?.error?.message;
  // An error without JSON comes from a proxy.
  throw message ? new ApiError(response.status, message) : new ApiError(0, `The proxy answers ${response.status}`);
}

/** @param {string} route @param {Query} [query] @returns {Promise<any>} */
export const get = async (route, query = {}) =>
  isExport ? exported[route] : request(route + queryString(query), "GET");

/** @param {string} route @param {object} [body] @returns {Promise<any>} */
export const post = (route, body) => request(route, "POST", body);

/** @param {string} route @returns {Promise<Blob>} */
export const getBlob = (route) => request(route, "GET", undefined, "blob");

/** @param {string} route @returns {Promise<CanvasImageSource>} */
export async function getImage(route) {
  if (!isExport) return createImageBitmap(await getBlob(route));
  const image = new Image();
  image.src = exported[route];
  await image.decode();
  return image;
}

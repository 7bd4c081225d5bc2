// The graphical console of a machine: noVNC over a WebSocket. It connects again after a restart or a migration.

import RFB from "/assets/novnc/core/rfb.js";

const AGAIN_MILLIS = 2000;

const byId = (id) => document.getElementById(id);
const place = byId("terminal");
const address = `${location.origin}/v1/vms/${place.dataset.vm}/screen`;
let screen;

function connect() {
  screen = new RFB(place, address.replace("http", "ws"));
  screen.scaleViewport = true;
  screen.addEventListener("connect", () => {
    byId("line").textContent = "connected";
    screen.focus();
  });
  screen.addEventListener("disconnect", async () => {
    // A WebSocket does not tell why it was refused; a plain request does.
    const asked = fetch(address, { signal: AbortSignal.timeout(5000) });
    const { code, error } = await asked.then((answer) => answer.json()).catch(() => ({}));
    if (code === "unauthenticated") return location.reload();
    byId("line").textContent = code && code !== "invalid-argument" ? error : "connecting";
    setTimeout(connect, AGAIN_MILLIS);
  });
}
connect();

byId("keyboard").onclick = () => screen.focus();
byId("reset").onclick = () => screen.sendCtrlAltDel();
byId("full").onclick = () => place.requestFullscreen().then(() => screen.focus());
place.addEventListener("keydown", (key) => {
  if (!key.ctrlKey || key.key !== "]") return;
  key.stopPropagation();
  // noVNC releases the keys that are down when the window loses the focus.
  dispatchEvent(new Event("blur"));
  byId("back").focus();
}, { capture: true });

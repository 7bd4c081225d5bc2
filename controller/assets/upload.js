// Uploads an image. The file is read twice, because the cloud needs its digest before its first byte.

const PART_BYTES = 4 << 20;

const form = document.getElementById("upload");
const status = document.getElementById("upload-status");
const bar = Object.assign(document.createElement("meter"), { ariaLabel: "Progress" });

async function digestOf(file) {
  const hasher = await hashwasm.createBLAKE3();
  for (let at = 0; at < file.size; at += PART_BYTES) {
    bar.value = at / file.size;
    hasher.update(new Uint8Array(await file.slice(at, at + PART_BYTES).arrayBuffer()));
  }
  return hasher.digest();
}

// Unlike fetch, XMLHttpRequest tells the progress of an upload.
const put = (address, file) => new Promise((done, failed) => {
  const request = new XMLHttpRequest();
  request.open("PUT", address);
  request.responseType = "json";
  request.upload.onprogress = ({ loaded }) => (bar.value = loaded / file.size);
  request.onloadend = () => (request.status === 200 ? done() : failed(new Error(request.response?.error ?? "the connection broke")));
  request.send(file);
});

form.addEventListener("submit", async (event) => {
  event.preventDefault();
  const [file] = document.getElementById("upload-file").files;
  const { name, ...fields } = Object.fromEntries(new FormData(form));
  const button = form.querySelector("button");
  button.disabled = true;
  window.onbeforeunload = (leaving) => leaving.preventDefault();
  try {
    status.replaceChildren("Reading the file.", bar);
    const query = new URLSearchParams({ ...fields, digest: await digestOf(file) });
    status.replaceChildren("Uploading.", bar);
    await put(`/v1/images/${encodeURIComponent(name.trim())}/bytes?${query}`, file);
    status.textContent = `Uploaded ${name}.`;
    form.reset();
  } catch (error) {
    status.textContent = `The upload failed: ${error.message}.`;
  }
  button.disabled = false;
  window.onbeforeunload = null;
});

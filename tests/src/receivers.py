"""Mail servers and a webhook on one address. Prints their ports, and ends with its input.

What arrives is appended to got.jsonl. While the file `away` exists, the webhook answers 503.
"""

import asyncio
import base64
import email
import email.policy
import hmac
import json
import os
import ssl
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from aiosmtpd.smtp import SMTP, AuthResult

ADDRESS, PASSWORD, SECRET, FOLDER = sys.argv[1:]
os.chdir(FOLDER)


def note(**what):
    with open("got.jsonl", "ab", buffering=0) as file:
        file.write(json.dumps(what).encode() + b"\n")


class Mail:
    async def handle_RCPT(self, server, session, envelope, address, options):
        if address.startswith("nobody"):
            return "550 no such mailbox"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server, session, envelope):
        mail = email.message_from_bytes(envelope.content, policy=email.policy.default)
        note(to=envelope.rcpt_tos[0], id=mail["Message-ID"], subject=mail["Subject"], text=mail.get_content())
        return "250 queued"


class Hook(BaseHTTPRequestHandler):
    def do_GET(self):
        note(to=self.path)
        self.answer(200)

    def do_POST(self):
        body, name = self.rfile.read(int(self.headers["content-length"])), self.headers["webhook-id"]
        signed = f"{name}.{self.headers['webhook-timestamp']}.".encode() + body
        mac = hmac.digest(base64.b64decode(SECRET.removeprefix("whsec_")), signed, "sha256")
        if os.path.exists("away"):
            self.answer(503)
        elif self.headers["webhook-signature"] != "v1," + base64.b64encode(mac).decode():
            self.answer(401)
        else:
            note(to=self.path, id=name, **json.loads(body))
            self.answer(200)

    def answer(self, status):
        self.send_response(status)
        self.end_headers()
        self.wfile.write(f"about {self.path}".encode())


def session(**options):
    def check(server, session, envelope, mechanism, login):
        return AuthResult(success=login.password.decode() == PASSWORD, handled=False)

    return lambda: SMTP(Mail(), hostname="mail.test", authenticator=check, **options)


async def main():
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem -subj /CN=mail"
    extensions = ["-addext", f"subjectAltName=IP:{ADDRESS}", "-addext", "basicConstraints=CA:FALSE"]
    await asyncio.to_thread(subprocess.run, request.split() + extensions, check=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("cert.pem", "key.pem")
    serve = asyncio.get_running_loop().create_server
    starttls = await serve(session(tls_context=tls, auth_required=True), ADDRESS, 0)
    smtps = await serve(session(auth_require_tls=False, auth_required=True), ADDRESS, 0, ssl=tls)
    hook = ThreadingHTTPServer((ADDRESS, 0), Hook)
    threading.Thread(target=hook.serve_forever, daemon=True).start()
    print(json.dumps([it.getsockname()[1] for it in (starttls.sockets[0], smtps.sockets[0], hook.socket)]), flush=True)
    await asyncio.to_thread(sys.stdin.read)


asyncio.run(main())

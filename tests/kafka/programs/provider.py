"""A small OpenID provider: provider.py PORT DIRECTORY.

It serves HTTPS with tls.crt and tls.key of the directory, and signs by RS256 with the last of its files signing-*.pem.
A token names the client as its subject, and lasts 6 s. Any client secret is accepted.
"""

import base64
import json
import ssl
import subprocess
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs

PORT = int(sys.argv[1])
DIRECTORY = Path(sys.argv[2])
ISSUER = f"https://localhost:{PORT}"
LIFETIME_SECONDS = 6


def encoded(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def openssl(*arguments, data=None):
    return subprocess.run(["openssl", *arguments], input=data, capture_output=True, check=True).stdout


def signing_keys():
    return sorted(DIRECTORY.glob("signing-*.pem"))


def public_key(file):
    modulus = openssl("rsa", "-in", file, "-noout", "-modulus").decode().strip().removeprefix("Modulus=")
    return {"kty": "RSA", "use": "sig", "alg": "RS256", "kid": file.stem, "e": "AQAB", "n": encoded(bytes.fromhex(modulus))}


def token(client, audience):
    key = signing_keys()[-1]
    now = int(time.time())
    header = {"alg": "RS256", "typ": "JWT", "kid": key.stem}
    claims = {"iss": ISSUER, "aud": [audience], "sub": client, "iat": now, "exp": now + LIFETIME_SECONDS}
    message = ".".join(encoded(json.dumps(part).encode()) for part in (header, claims))
    return message + "." + encoded(openssl("dgst", "-sha256", "-sign", key, data=message.encode()))


class Provider(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/.well-known/openid-configuration":
            self.answer({"issuer": ISSUER, "jwks_uri": f"{ISSUER}/keys", "token_endpoint": f"{ISSUER}/token"})
        elif self.path == "/keys":
            self.answer({"keys": [public_key(file) for file in signing_keys()]})
        else:
            self.send_error(404)

    def do_POST(self):
        """Answers the grant client_credentials. Its scope becomes the audience."""
        form = parse_qs(self.rfile.read(int(self.headers["Content-Length"])).decode())
        client = base64.b64decode(self.headers["Authorization"].split()[1]).decode().split(":")[0]
        self.answer({"access_token": token(client, form["scope"][0]), "expires_in": LIFETIME_SECONDS})

    def answer(self, document):
        body = json.dumps(document).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(DIRECTORY / "tls.crt", DIRECTORY / "tls.key")
server = ThreadingHTTPServer(("127.0.0.1", PORT), Provider)
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()

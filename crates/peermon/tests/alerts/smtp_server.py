"""A mail server that requires TLS and a password. Usage: smtp_server.py STARTTLS_PORT TLS_PORT"""

import asyncio
import email
import email.policy
import ssl
import sys

from aiosmtpd.smtp import SMTP, AuthResult


class Handler:
    async def handle_RCPT(self, server, session, envelope, address, options):
        if address.startswith("gone@"):
            return "550 no such user"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server, session, envelope):
        mail = email.message_from_bytes(envelope.content, policy=email.policy.default)
        with open("mail.txt", "a", encoding="utf-8") as file:
            print(*envelope.rcpt_tos, mail["Subject"], mail.get_content(), file=file)
        return "250 OK"


def authenticate(server, session, envelope, mechanism, data):
    return AuthResult(success=(data.login, data.password) == (b"ops", b"hunter2"), handled=False)


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("cert.pem", "key.pem")
common = dict(hostname="localhost", authenticator=authenticate, auth_required=True)


def starttls():
    return SMTP(Handler(), tls_context=context, require_starttls=True, **common)


def implicit_tls():
    return SMTP(Handler(), auth_require_tls=False, **common)


loop = asyncio.new_event_loop()
loop.run_until_complete(loop.create_server(starttls, "127.0.0.1", sys.argv[1]))
loop.run_until_complete(loop.create_server(implicit_tls, "127.0.0.1", sys.argv[2], ssl=context))
loop.run_forever()

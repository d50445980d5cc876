// Signs requests and statements with a key from `peermon access admin add`.
//
// Unlike the command line, this does not check the statements that it signs: the node that prepares
// them also serves this code. It uses a library, because WebCrypto needs HTTPS or localhost.

import * as ed25519 from "@noble/ed25519";
import { sha256, sha512 } from "@noble/hashes/sha2.js";
import { bytesToHex, concatBytes, utf8ToBytes } from "@noble/hashes/utils.js";
import { base32crockford } from "@scure/base";
import { toApiError } from "./client";
import type { AdminKey } from "./session";

ed25519.hashes.sha512 = sha512;

/** Parses a key: a prefix, then the cluster ID, the seed and a checksum. Returns null if invalid. */
export function parseAdminKey(text: string): AdminKey | null {
  let bytes: Uint8Array;
  try {
    bytes = base32crockford.decode(text.replace(/^pmk1-/, ""));
  } catch {
    return null;
  }
  const checksum = sha256(bytes.slice(0, 64)).slice(0, 4);
  if (bytesToHex(checksum) !== bytesToHex(bytes.slice(64))) return null;

  const cluster = bytes.slice(0, 32);
  const seed = bytes.slice(32, 64);
  const id = bytesToHex(ed25519.getPublicKey(seed));
  const sign = (message: Uint8Array) => bytesToHex(ed25519.sign(message, seed));

  return {
    async authorization(method, url, body) {
      const response = await fetch("/api/v1/challenge");
      if (!response.ok) throw await toApiError(response);
      const { challenge } = (await response.json()) as { challenge: string };

      const { pathname, search } = new URL(url, location.href);
      const hash = bytesToHex(sha256(utf8ToBytes(body ?? "")));
      const message = `peermon request\0${challenge}\n${method} ${pathname}${search}\n${hash}`;
      const signature = sign(utf8ToBytes(message));
      return { authorization: `Peermon-Key ${id}.${challenge}.${hash}.${signature}` };
    },
    signStatement: (body) =>
      sign(concatBytes(utf8ToBytes("peermon setting\0"), cluster, utf8ToBytes(body))),
  };
}

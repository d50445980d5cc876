//! Tests `peermon mount`, `peermon enter`, shared memory and the client libraries with two daemons
//! on loopback. Readers of a mount are separate processes under `timeout`.

mod clients;
mod enter;
mod failures;
mod mount;
mod pair;
mod tools;

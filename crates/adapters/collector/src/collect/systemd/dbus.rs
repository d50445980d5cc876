//! Method calls on a D-Bus connection, with timeouts and without a runtime.

use crate::limits::{FILE_BYTES_MAX, LOCAL_SERVICE_TIMEOUT};
use serde::{Deserialize, Serialize};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use zbus::wire::serialized::{Context, Data};
use zbus::wire::{BE, LE, to_bytes};
use zbus::{ObjectPath, Type, Variant, as_variant};

/// Types of message.
const METHOD_CALL: u8 = 1;
const METHOD_RETURN: u8 = 2;
const ERROR: u8 = 3;

/// Codes of header fields.
const PATH: u8 = 1;
const INTERFACE: u8 = 2;
const MEMBER: u8 = 3;
const REPLY_SERIAL: u8 = 5;
const DESTINATION: u8 = 6;
const SIGNATURE: u8 = 8;

/// Size of [`Preamble`] and the length of the header fields.
const FIXED_BYTES: usize = 16;
/// Number of signals and other messages that may precede a reply.
const SKIPPED_MAX: usize = 1000;
const AUTH_REPLY_BYTES_MAX: u64 = 256;

/// A method of an object. All its arguments are strings.
pub(crate) struct Method<'a> {
    pub(crate) destination: &'a str,
    pub(crate) path: &'a str,
    pub(crate) interface: &'a str,
    pub(crate) name: &'a str,
}

/// The body of a reply.
pub(crate) type Body = Data<'static, 'static>;

pub(crate) struct Connection {
    stream: BufReader<UnixStream>,
    serial: u32,
}

/// The start of every message.
#[derive(Serialize, Deserialize, Type)]
struct Preamble {
    endianness: u8,
    kind: u8,
    flags: u8,
    version: u8,
    body_bytes: u32,
    serial: u32,
}

#[derive(Serialize, Type)]
#[serde(untagged)]
#[zbus(signature = "v")]
enum Field<'a> {
    Value(Variant<'a>),
    Signature(as_variant::Serialize<'a, BodySignature>),
}

/// The types of the arguments. A [`zbus::Signature`] would put several in parentheses.
#[derive(Serialize, Type)]
#[zbus(signature = "g")]
struct BodySignature(String);

impl Connection {
    /// Connects and authenticates with the credentials of this process.
    pub(crate) fn open(socket: &Path) -> io::Result<Connection> {
        let mut stream = UnixStream::connect(socket)?;
        stream.set_read_timeout(Some(LOCAL_SERVICE_TIMEOUT))?;
        stream.set_write_timeout(Some(LOCAL_SERVICE_TIMEOUT))?;

        let uid = rustix::process::geteuid().as_raw().to_string();
        let hex: String = uid.bytes().map(|digit| format!("{digit:x}")).collect();
        stream.write_all(format!("\0AUTH EXTERNAL {hex}\r\nBEGIN\r\n").as_bytes())?;

        let mut stream = BufReader::new(stream);
        let mut reply = String::new();
        (&mut stream)
            .take(AUTH_REPLY_BYTES_MAX)
            .read_line(&mut reply)?;
        if !reply.starts_with("OK ") {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Ok(Connection { stream, serial: 0 })
    }

    /// Joins the message bus at the other end, which must precede any other call to it.
    pub(crate) fn hello(&mut self) -> io::Result<()> {
        let hello = Method {
            destination: "org.freedesktop.DBus",
            path: "/org/freedesktop/DBus",
            interface: "org.freedesktop.DBus",
            name: "Hello",
        };
        self.call(&hello, &[]).map(drop)
    }

    /// Calls a method. Returns `None` if it replies with an error.
    ///
    /// # Errors
    ///
    /// After an error, the connection cannot be used again.
    pub(crate) fn call(
        &mut self,
        method: &Method<'_>,
        arguments: &[&str],
    ) -> io::Result<Option<Body>> {
        self.serial = self.serial.checked_add(1).unwrap_or(1);
        let message = encode(method, arguments, self.serial).map_err(io::Error::other)?;
        self.stream.get_mut().write_all(&message)?;

        for _ in 0..SKIPPED_MAX {
            let message = self.receive()?;
            match message.kind {
                _ if message.reply_to != Some(self.serial) => {}
                METHOD_RETURN => return Ok(Some(message.body)),
                ERROR => return Ok(None),
                _ => {}
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }

    fn receive(&mut self) -> io::Result<Message> {
        let mut header = vec![0; FIXED_BYTES];
        self.stream.read_exact(&mut header)?;
        let context = Context::new(if header[0] == b'B' { BE } else { LE }, 0);
        let fixed = Data::new(header.as_slice(), context).deserialize();
        let ((preamble, field_bytes), _): ((Preamble, u32), _) = fixed.map_err(io::Error::other)?;
        if field_bytes.max(preamble.body_bytes) as usize > FILE_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }

        header.resize((FIXED_BYTES + field_bytes as usize).next_multiple_of(8), 0);
        self.stream.read_exact(&mut header[FIXED_BYTES..])?;
        let mut body = vec![0; preamble.body_bytes as usize];
        self.stream.read_exact(&mut body)?;

        let header = Data::new(header, context);
        let parsed = header.deserialize::<(Preamble, Vec<(u8, Variant<'_>)>)>();
        let ((_, fields), _) = parsed.map_err(io::Error::other)?;
        let reply_to = fields.iter().find_map(|field| match field {
            (REPLY_SERIAL, Variant::U32(serial)) => Some(*serial),
            _ => None,
        });
        Ok(Message {
            kind: preamble.kind,
            reply_to,
            body: Data::new(body, context),
        })
    }
}

struct Message {
    kind: u8,
    reply_to: Option<u32>,
    body: Body,
}

fn encode(method: &Method<'_>, arguments: &[&str], serial: u32) -> zbus::Result<Vec<u8>> {
    let mut body = Vec::new();
    for argument in arguments {
        body.extend_from_slice(&to_bytes(Context::new(LE, body.len()), argument)?);
    }

    let preamble = Preamble {
        endianness: b'l',
        kind: METHOD_CALL,
        flags: 0,
        version: 1,
        body_bytes: body.len() as u32,
        serial,
    };
    let signature = BodySignature("s".repeat(arguments.len()));
    let fields = vec![
        (
            PATH,
            Field::Value(ObjectPath::try_from(method.path)?.into()),
        ),
        (INTERFACE, Field::Value(method.interface.into())),
        (MEMBER, Field::Value(method.name.into())),
        (DESTINATION, Field::Value(method.destination.into())),
        (
            SIGNATURE,
            Field::Signature(as_variant::Serialize(&signature)),
        ),
    ];

    let mut message = to_bytes(Context::new(LE, 0), &(preamble, fields))?.to_vec();
    message.resize(message.len().next_multiple_of(8), 0);
    message.append(&mut body);
    Ok(message)
}

//! The wire format. Integers are little-endian or LEB128 varints. See `docs/internals/gossip.md`.

pub(crate) mod compression;
pub(crate) mod packet;
pub(crate) mod range;
pub(crate) mod record;
pub(crate) mod rows;

use crate::time::ClusterTime;
use peermon_model::Value;
use std::net::{IpAddr, SocketAddr};

/// A parse error in authenticated data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Malformed(pub(crate) &'static str);

/// A bounds-checked cursor over a byte slice.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    /// Reads items until the input ends. `read_item` must consume at least one byte.
    pub(crate) fn list<T>(
        mut self,
        mut read_item: impl FnMut(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        let mut items = Vec::with_capacity(self.0.len() / 8);
        while !self.is_empty() {
            items.push(read_item(&mut self)?);
        }
        Ok(items)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn bytes(&mut self, n: usize) -> Result<&'a [u8], Malformed> {
        let (head, tail) = self
            .0
            .split_at_checked(n)
            .ok_or(Malformed("unexpected end of input"))?;
        self.0 = tail;
        Ok(head)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (head, tail) = self
            .0
            .split_first_chunk::<N>()
            .ok_or(Malformed("unexpected end of input"))?;
        self.0 = tail;
        Ok(*head)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, Malformed> {
        Ok(self.array::<1>()?[0])
    }

    pub(crate) fn u16(&mut self) -> Result<u16, Malformed> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    pub(crate) fn u32(&mut self) -> Result<u32, Malformed> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    pub(crate) fn u64(&mut self) -> Result<u64, Malformed> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    /// Reads a timestamp written by [`put_time`].
    pub(crate) fn time(&mut self) -> Result<ClusterTime, Malformed> {
        let b: [u8; 6] = self.array()?;
        let time = ClusterTime::from_units(u64::from_le_bytes([
            b[0], b[1], b[2], b[3], b[4], b[5], 0, 0,
        ]));
        if time > ClusterTime::MAX {
            return Err(Malformed("time out of range"));
        }
        Ok(time)
    }

    pub(crate) fn varint(&mut self) -> Result<u64, Malformed> {
        let mut value = 0;
        for shift in (0..63).step_by(7) {
            let b = self.u8()?;
            value |= u64::from(b & 0x7f) << shift;
            if b < 0x80 {
                return Ok(value);
            }
        }
        Err(Malformed("varint too long"))
    }

    /// Reads a UTF-8 string with a one-byte length prefix.
    pub(crate) fn string(&mut self) -> Result<&'a str, Malformed> {
        let n = self.u8()? as usize;
        std::str::from_utf8(self.bytes(n)?).map_err(|_| Malformed("invalid UTF-8"))
    }

    pub(crate) fn address(&mut self) -> Result<SocketAddr, Malformed> {
        let ip: IpAddr = match self.u8()? {
            4 => self.array::<4>()?.into(),
            6 => self.array::<16>()?.into(),
            _ => return Err(Malformed("unknown address family")),
        };
        Ok(SocketAddr::new(ip, self.u16()?))
    }
}

pub(crate) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

pub(crate) fn varint_len(value: u64) -> usize {
    (64 - (value | 1).leading_zeros() as usize).div_ceil(7)
}

/// Writes a 48-bit timestamp in units of 16 µs, which covers 142 years.
pub(crate) fn put_time(out: &mut Vec<u8>, time: ClusterTime) {
    out.extend_from_slice(&time.units().to_le_bytes()[..6]);
}

/// Writes a length-prefixed string, truncated to 255 bytes at a character boundary.
pub(crate) fn put_string(out: &mut Vec<u8>, s: &str) {
    let mut n = s.len().min(255);
    while !s.is_char_boundary(n) {
        n -= 1;
    }
    out.push(n as u8);
    out.extend_from_slice(&s.as_bytes()[..n]);
}

pub(crate) fn put_address(out: &mut Vec<u8>, address: &SocketAddr) {
    match address.ip().to_canonical() {
        IpAddr::V4(ip) => {
            out.push(4);
            out.extend_from_slice(&ip.octets());
        }
        IpAddr::V6(ip) => {
            out.push(6);
            out.extend_from_slice(&ip.octets());
        }
    }
    out.extend_from_slice(&address.port().to_le_bytes());
}

fn put_fact(out: &mut Vec<u8>, code: u8, instance: &str, value: &Value) {
    let mut body = Vec::new();
    put_string(&mut body, instance);
    match value {
        Value::Text(t) => {
            body.push(2);
            body.extend_from_slice(t.as_bytes());
        }
        // Integers below 2^53 convert exactly, and are shorter as varints.
        Value::Number(n) if *n >= 0.0 && *n < 9e15 && n.fract() == 0.0 => {
            body.push(1);
            put_varint(&mut body, *n as u64);
        }
        Value::Number(n) => {
            body.push(0);
            body.extend_from_slice(&n.to_le_bytes());
        }
    }

    if body.len() <= 255 {
        out.push(code);
        out.push(body.len() as u8);
        out.extend_from_slice(&body);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varint_round_trips_with_predicted_length() {
        for value in [0, 1, 127, 128, 16_383, 16_384, u64::from(u32::MAX), 1 << 62] {
            let mut out = Vec::new();
            put_varint(&mut out, value);
            assert_eq!(
                (out.len(), Reader(&out).varint()),
                (varint_len(value), Ok(value))
            );
        }
        assert!(Reader(&[0xff; 20]).varint().is_err() && Reader(&[0x80]).varint().is_err());
    }
}

//! Parses and validates DNS queries.

use crate::limits;
use hickory_proto::op::{Edns, Header, MessageType, Metadata, OpCode, Query};
use hickory_proto::rr::{Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};

/// A valid query.
#[derive(Debug)]
pub(crate) struct Question {
    pub(crate) header: Metadata,
    pub(crate) query: Query,
    pub(crate) edns: Option<Edns>,
}

/// The reason a message is not a valid query.
#[derive(Debug)]
pub(crate) enum ParseError {
    /// The message has no header or is itself a response. It must be dropped, since replying could
    /// create a loop.
    Ignore,
    /// The header is valid but the rest is not.
    Malformed(Metadata),
    /// The opcode is not QUERY.
    Unsupported(Metadata),
}

/// Parses a request that contains exactly one question.
pub(crate) fn parse(bytes: &[u8]) -> Result<Question, ParseError> {
    let mut decoder = BinDecoder::new(bytes);
    let Header {
        metadata: header,
        counts,
        ..
    } = Header::read(&mut decoder).map_err(|_| ParseError::Ignore)?;
    if header.message_type == MessageType::Response {
        return Err(ParseError::Ignore);
    }
    if header.op_code != OpCode::Query {
        return Err(ParseError::Unsupported(header));
    }

    let single_question = counts.queries == 1 && counts.answers == 0 && counts.authorities == 0;
    if !single_question
        || counts.additionals > limits::REQUEST_RECORDS_MAX
        || bytes.len() > limits::REQUEST_BYTES_MAX
    {
        return Err(ParseError::Malformed(header));
    }

    let Ok(query) = Query::read(&mut decoder) else {
        return Err(ParseError::Malformed(header));
    };
    let mut edns = None;
    for _ in 0..counts.additionals {
        match Record::read(&mut decoder) {
            Ok(r) if r.record_type() == RecordType::OPT => {
                if edns.is_some() || !r.name.is_root() {
                    return Err(ParseError::Malformed(header));
                }
                edns = Some(Edns::from(&r));
            }
            // Query signatures are ignored.
            Ok(_) => {}
            Err(_) => return Err(ParseError::Malformed(header)),
        }
    }
    Ok(Question {
        header,
        query,
        edns,
    })
}

//! Whole daemons in virtual time. The tests are one binary, so that they are linked once.

mod ageing;
mod alerts;
mod charts;
mod harness;
mod lab;
mod large;
mod month;
mod remote_write;
mod removal;
mod seeds;
mod slow_scrapes;
mod takeover;

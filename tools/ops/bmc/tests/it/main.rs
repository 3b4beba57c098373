//! Power control against OpenIPMI's `ipmi_sim` with the real `ipmitool`, and against
//! `sushy-emulator`. Each test has a network namespace of its own.

#![allow(clippy::unwrap_used)]

#[macro_use]
extern crate skip;

mod ipmi;
mod lab;
mod odd_services;
mod redfish;

//! The node as the loop of the core thread drives it.

use std::time::{Duration, Instant};

use fetch::FetchResult;
use mio::Token;
use pods::worker::JobResult;

use super::{Exit, Node};
use crate::turns::{Core, GOSSIP};

impl Core for Node {
    fn now_us(&self) -> u64 {
        self.clock.now_us()
    }

    fn next_deadline(&self) -> Option<u64> {
        self.next_deadline()
    }

    fn urgent(&mut self, socket: Token) {
        match socket {
            GOSSIP => self.gossip_readable(),
            _ => self.link_readable(),
        }
    }

    fn shim_readable(&mut self, Token(socket): Token) {
        if let Some(claim) = self.tokens.get(&socket).cloned() {
            self.shim_said(&claim);
        }
    }

    fn quit(&mut self) {
        self.quit();
    }

    fn job_done(&mut self, done: JobResult) {
        self.job_done(done);
    }

    fn order_done(&mut self, fetched: FetchResult) {
        self.order_done(fetched);
    }

    fn carry(&mut self, until: Instant) -> bool {
        while let Some(todo) = self.todo.pop_front() {
            self.step(todo);
            if Instant::now() >= until {
                break;
            }
        }
        self.todo.is_empty()
    }

    fn tick(&mut self) {
        self.tick();
        self.watch_host();
    }

    fn turned(&mut self, cpu: Duration) {
        let cpu_us = u64::try_from(cpu.as_micros()).unwrap_or(u64::MAX);
        self.longest_turn_us = self.longest_turn_us.max(cpu_us);
    }

    fn end(&mut self) -> Option<Exit> {
        let exit = self.exit()?;
        self.pump();
        self.flush();
        Some(exit)
    }
}

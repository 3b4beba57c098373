//! Reference-counted byte strings that many records share, named by four-byte ids.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Symbol(NonZeroU32);

impl Symbol {
    fn index(self) -> usize {
        self.0.get() as usize - 1
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Interner {
    /// Each string with its number of references.
    slots: Vec<Option<(Arc<[u8]>, u32)>>,
    symbols: BTreeMap<Arc<[u8]>, Symbol>,
    free: Vec<Symbol>,
}

impl Interner {
    /// Adds a reference, which [`Interner::release`] gives back.
    pub(super) fn acquire(&mut self, bytes: &[u8]) -> Symbol {
        if let Some(symbol) = self.symbols.get(bytes).copied() {
            if let Some((_, references)) = &mut self.slots[symbol.index()] {
                *references += 1;
            }
            return symbol;
        }
        let symbol = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            // The map's quota is far below 2^32 records.
            Symbol(NonZeroU32::MIN.saturating_add(self.slots.len() as u32 - 1))
        });
        let bytes: Arc<[u8]> = bytes.into();
        self.symbols.insert(bytes.clone(), symbol);
        self.slots[symbol.index()] = Some((bytes, 1));
        symbol
    }

    pub(super) fn release(&mut self, symbol: Symbol) {
        let is_last = |(_, references): &mut (Arc<[u8]>, u32)| {
            *references -= 1;
            *references == 0
        };
        if let Some((bytes, _)) = self.slots[symbol.index()].take_if(is_last) {
            self.symbols.remove(&bytes);
            self.free.push(symbol);
        }
    }

    pub(super) fn get(&self, symbol: Symbol) -> &[u8] {
        self.slots[symbol.index()].as_ref().map_or(&[], |(bytes, _)| bytes)
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.symbols.len()
    }
}

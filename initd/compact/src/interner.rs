//! Reference-counted byte strings that many values share, named by small numbers.

use std::sync::Arc;

use crate::BTreeMap;

/// Numbers are reused, so they stay short as varints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Symbol(pub u32);

#[derive(Debug, Clone, Default)]
pub struct Interner {
    /// Each string with its number of references.
    slots: Vec<Option<(Arc<[u8]>, u32)>>,
    symbols: BTreeMap<Arc<[u8]>, Symbol>,
    free: Vec<Symbol>,
}

impl Interner {
    /// Adds a reference, which [`Interner::release`] gives back. A new `Arc` is kept, not copied.
    pub fn acquire(&mut self, bytes: impl AsRef<[u8]> + Into<Arc<[u8]>>) -> Symbol {
        if let Some(symbol) = self.symbols.get(bytes.as_ref()).copied() {
            if let Some((_, references)) = &mut self.slots[symbol.0 as usize] {
                *references += 1;
            }
            return symbol;
        }
        let symbol = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            // Quotas keep records and claims far below 2^32.
            Symbol(self.slots.len() as u32 - 1)
        });
        let bytes: Arc<[u8]> = bytes.into();
        self.symbols.insert(bytes.clone(), symbol);
        self.slots[symbol.0 as usize] = Some((bytes, 1));
        symbol
    }

    pub fn release(&mut self, symbol: Symbol) {
        let is_last = |(_, references): &mut (Arc<[u8]>, u32)| {
            *references -= 1;
            *references == 0
        };
        if let Some((bytes, _)) = self.slots[symbol.0 as usize].take_if(is_last) {
            self.symbols.remove(&bytes);
            self.free.push(symbol);
        }
    }

    /// `None` after its last release.
    #[must_use]
    pub fn get(&self, symbol: Symbol) -> Option<&Arc<[u8]>> {
        self.slots.get(symbol.0 as usize)?.as_ref().map(|(bytes, _)| bytes)
    }

    /// The number of distinct strings.
    #[must_use]
    pub fn count(&self) -> usize {
        self.symbols.len()
    }
}

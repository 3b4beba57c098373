//! Changes `/chosen` of a flattened device tree (Devicetree Specification, chapter 5).

const MAGIC: u32 = 0xd00d_feed;
const BEGIN_NODE: u32 = 1;
const END_NODE: u32 = 2;
const PROPERTY: u32 = 3;
const END: u32 = 9;

fn word(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..)?.first_chunk().copied().map(u32::from_be_bytes)
}

fn text(bytes: &[u8], at: usize) -> Option<&[u8]> {
    std::ffi::CStr::from_bytes_until_nul(bytes.get(at..)?).ok().map(std::ffi::CStr::to_bytes)
}

/// The tree with these properties in `/chosen`, in place of any of the same names. `None` if it is
/// damaged or has no such node.
pub(super) fn with_chosen(tree: &[u8], properties: &[(&str, &[u8])]) -> Option<Vec<u8>> {
    let field = |index: usize| word(tree, 4 * index).map(|value| value as usize);
    let part = |at: usize, size: usize| tree.get(field(at)?..)?.get(..field(size)?);
    let (old, mut strings) = (part(2, 9)?, part(3, 8)?.to_vec());
    // The header and the memory reservations, which every writer puts first.
    let head =
        tree.get(..field(2)?).filter(|_| word(tree, 0) == Some(MAGIC) && field(4) < field(2))?;
    let mut out = head.to_vec();
    let (mut at, mut depth, mut is_chosen, mut has_chosen) = (0, 0, false, false);
    loop {
        let (token, start) = (word(old, at)?, at);
        at += 4;
        match token {
            BEGIN_NODE => {
                let name = text(old, at)?;
                at += (name.len() + 1).next_multiple_of(4);
                depth += 1;
                is_chosen = depth == 2 && name == b"chosen";
            }
            END_NODE => (depth, is_chosen) = (depth - 1, false),
            PROPERTY => {
                let name = text(&strings, word(old, at + 4)? as usize)?;
                at += 8 + (word(old, at)? as usize).next_multiple_of(4);
                if is_chosen && properties.iter().any(|(new, _)| new.as_bytes() == name) {
                    continue;
                }
            }
            _ => {}
        }
        out.extend(old.get(start..at)?);
        if token == BEGIN_NODE && is_chosen {
            has_chosen = true;
            for (name, value) in properties {
                let header = [PROPERTY, value.len() as u32, strings.len() as u32];
                out.extend(header.map(u32::to_be_bytes).as_flattened().iter().chain(*value));
                out.resize(out.len().next_multiple_of(4), 0);
                strings.extend(name.bytes().chain([0]));
            }
        }
        if token == END {
            break;
        }
    }
    let end = out.len();
    let sizes = [(1, end + strings.len()), (3, end), (8, strings.len()), (9, end - head.len())];
    for (index, value) in sizes {
        out.get_mut(4 * index..4 * index + 4)?.copy_from_slice(&(value as u32).to_be_bytes());
    }
    out.extend(strings);
    has_chosen.then_some(out)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A root and one child, each with these properties of four bytes, by the offsets of their
    /// names in `strings`.
    fn tree(child: [u8; 8], own: &[(u32, &[u8; 4])], strings: &[u8]) -> Vec<u8> {
        let words = |words: &[u32]| Vec::from_iter(words.iter().flat_map(|it| it.to_be_bytes()));
        let property = |(name, value): &(u32, &[u8; 4])| {
            [words(&[PROPERTY, 4, *name]), value.to_vec()].concat()
        };
        let root =
            [words(&[BEGIN_NODE, 0]), property(&(0, b"root")), words(&[BEGIN_NODE])].concat();
        let own = Vec::from_iter(own.iter().flat_map(property));
        let body = [root, child.into(), own, words(&[END_NODE, END_NODE, END])].concat();
        let (size, names) = (body.len() as u32, strings.len() as u32);
        let header = [MAGIC, 56 + size + names, 56, 56 + size, 40, 17, 16, 0, names, size];
        [words(&header), vec![0; 16], body, strings.into()].concat()
    }

    pub(in crate::machine::kexec) fn sample() -> Vec<u8> {
        tree(*b"chosen\0\0", &[(0, b"old\0"), (9, b"uefi")], b"bootargs\0table\0")
    }

    #[test]
    fn only_the_named_properties_of_chosen_change() {
        let new = with_chosen(&sample(), &[("bootargs", b"new\0")]).unwrap();
        let strings = b"bootargs\0table\0bootargs\0";
        assert_eq!(new, tree(*b"chosen\0\0", &[(15, b"new\0"), (9, b"uefi")], strings));
        assert_eq!(with_chosen(&tree(*b"memory\0\0", &[], b"bootargs\0"), &[]), None);
        for length in 0..sample().len() {
            assert_eq!(with_chosen(&sample()[..length], &[]), None, "cut at {length}");
        }
    }
}

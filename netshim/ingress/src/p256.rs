//! Computes a P-256 public key from a private key. `ring` only generates random keys, but a key
//! that all nodes share must be derived from their common secret. This is not constant-time: it
//! runs once when an agent starts, where only root could time it.

/// Least significant word first.
type Number = [u64; 4];

/// The prime of the field, and its curve's base point and order (FIPS 186-5; SEC 2, section 2.4.2).
const P: Number = [u64::MAX, 0xffff_ffff, 0, 0xffff_ffff_0000_0001];
const G: (Number, Number) = (
    [0xf4a1_3945_d898_c296, 0x7703_7d81_2deb_33a0, 0xf8bc_e6e5_63a4_40f2, 0x6b17_d1f2_e12c_4247],
    [0xcbb6_4068_37bf_51f5, 0x2bce_3357_6b31_5ece, 0x8ee7_eb4a_7c0f_9e16, 0x4fe3_42e2_fe1a_7f9b],
);
const N: Number = [0xf3b9_cac2_fc63_2551, 0xbce6_faad_a717_9e84, u64::MAX, 0xffff_ffff_0000_0000];
const ONE: Number = [1, 0, 0, 0];

fn less(a: &Number, b: &Number) -> bool {
    a.iter().rev().lt(b.iter().rev())
}

/// Wrapping `a - b`.
fn minus(a: &Number, b: &Number) -> Number {
    let mut borrow = false;
    std::array::from_fn(|i| {
        let (once, first) = a[i].overflowing_sub(b[i]);
        let (twice, second) = once.overflowing_sub(borrow.into());
        borrow = first || second;
        twice
    })
}

/// `a + b` modulo P; both are below it.
fn add(a: &Number, b: &Number) -> Number {
    let mut carry = false;
    let sum = std::array::from_fn(|i| {
        let (once, first) = a[i].overflowing_add(b[i]);
        let (twice, second) = once.overflowing_add(carry.into());
        carry = first || second;
        twice
    });
    if carry || !less(&sum, &P) { minus(&sum, &P) } else { sum }
}

fn sub(a: &Number, b: &Number) -> Number {
    add(a, &minus(&P, b))
}

/// Montgomery multiplication: `a × b / 2^256` modulo P. P's lowest word is -1, so the reduction
/// factor is simply the sum's lowest word.
fn mul(a: &Number, b: &Number) -> Number {
    let (low, high) = (|n: u128| n as u64, |n: u128| n >> 64);
    let mut sum = [0_u64; 5];
    for word in b {
        let mut carry = 0_u128;
        for (to, part) in sum.iter_mut().zip(a) {
            carry += u128::from(*to) + u128::from(*part) * u128::from(*word);
            (*to, carry) = (low(carry), high(carry));
        }
        let top = carry + u128::from(sum[4]);
        // Makes the lowest word 0, which is dropped.
        let factor = u128::from(sum[0]);
        carry = high(factor + factor * u128::from(P[0]));
        for i in 1..4 {
            carry += u128::from(sum[i]) + factor * u128::from(P[i]);
            (sum[i - 1], carry) = (low(carry), high(carry));
        }
        carry += top;
        (sum[3], sum[4]) = (low(carry), low(high(carry)));
    }
    let [product @ .., carry] = sum;
    if carry != 0 || !less(&product, &P) { minus(&product, &P) } else { product }
}

/// Converts to Montgomery form: times 2^256 modulo P.
fn to_montgomery(a: &Number) -> Number {
    (0..256).fold(*a, |a, _| add(&a, &a))
}

/// The most significant bit first.
fn bits(a: &Number) -> impl Iterator<Item = bool> + use<> {
    let a = *a;
    (0..256).rev().map(move |i| a[i / 64] >> (i % 64) & 1 == 1)
}

/// In Jacobian coordinates: x / z², y / z³. A z of 0 is the point at infinity.
type Point = [Number; 3];

fn double([x, y, z]: &Point) -> Point {
    let times = |n: u8, a: &Number| (1..n).fold(*a, |sum, _| add(&sum, a));
    let (yy, zz) = (mul(y, y), mul(z, z));
    let s = times(4, &mul(x, &yy));
    // The curve's `a` is -3.
    let m = times(3, &mul(&sub(x, &zz), &add(x, &zz)));
    let x3 = sub(&mul(&m, &m), &add(&s, &s));
    let y3 = sub(&mul(&m, &sub(&s, &x3)), &times(8, &mul(&yy, &yy)));
    [x3, y3, mul(&add(y, y), z)]
}

/// Adds the base point; `point` is neither that nor its opposite.
fn add_base([x, y, z]: &Point, base: &Point) -> Point {
    if *z == [0; 4] {
        return *base;
    }
    let zz = mul(z, z);
    let h = sub(&mul(&base[0], &zz), x);
    let r = sub(&mul(&base[1], &mul(&zz, z)), y);
    let hh = mul(&h, &h);
    let (hhh, v) = (mul(&hh, &h), mul(x, &hh));
    let x3 = sub(&sub(&mul(&r, &r), &hhh), &add(&v, &v));
    let y3 = sub(&mul(&r, &sub(&v, &x3)), &mul(y, &hhh));
    [x3, y3, mul(z, &h)]
}

fn number(bytes: &[u8; 32]) -> Number {
    let (words, _) = bytes.as_chunks::<8>();
    std::array::from_fn(|i| u64::from_be_bytes(words[3 - i]))
}

/// The uncompressed public key. `None` for an invalid scalar, which one in 2^32 is.
pub(crate) fn public_key(private: &[u8; 32]) -> Option<[u8; 65]> {
    let scalar = number(private);
    if scalar == [0; 4] || !less(&scalar, &N) {
        return None;
    }
    let one = to_montgomery(&ONE);
    let base = [to_montgomery(&G.0), to_montgomery(&G.1), one];
    let [x, y, z] = bits(&scalar).fold([one, one, [0; 4]], |point, bit| {
        let point = double(&point);
        if bit { add_base(&point, &base) } else { point }
    });
    // Fermat: z^(P - 2) is 1 / z.
    let inverse = bits(&minus(&P, &[2, 0, 0, 0])).fold(one, |power, bit| {
        let square = mul(&power, &power);
        if bit { mul(&square, &z) } else { square }
    });
    let square = mul(&inverse, &inverse);
    let affine = [mul(&x, &square), mul(&y, &mul(&square, &inverse))].map(|n| mul(&n, &ONE));
    let mut key = [4; 65];
    let words = affine.iter().flat_map(|number| number.iter().rev()).flat_map(|w| w.to_be_bytes());
    key[1..].iter_mut().zip(words).for_each(|(to, byte)| *to = byte);
    Some(key)
}

#[cfg(test)]
mod tests {
    use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair};

    use super::*;

    /// `ring` checks that the two belong together.
    #[test]
    fn public_keys_are_those_of_ring() {
        let rng = ring::rand::SystemRandom::new();
        for n in 1..8_u8 {
            let mut private = [n.wrapping_mul(37); 32];
            private[31] = n;
            let public = public_key(&private).unwrap();
            let algorithm = &ECDSA_P256_SHA256_ASN1_SIGNING;
            EcdsaKeyPair::from_private_key_and_public_key(algorithm, &private, &public, &rng)
                .unwrap();
        }
        assert_eq!(public_key(&[0; 32]), None);
        assert_eq!(public_key(&[0xff; 32]), None);
    }
}

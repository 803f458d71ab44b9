//! A seeded pseudorandom number generator.

/// The SplitMix64 generator. A seed produces the same sequence on every machine and in every release.
#[derive(Clone, Debug)]
pub struct Random(u64);

impl Random {
    /// Creates a generator. Every seed is valid.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next 64 random bits.
    pub fn bits(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    /// Returns a number in `0..bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        // `%` slightly favours small numbers. That bias is far too small to matter in a few thousand test cases.
        if bound == 0 { 0 } else { self.bits() % bound }
    }

    /// Returns true with a probability of 1 in `n`.
    pub fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// Returns a random element, or `None` if the slice is empty.
    pub fn pick<'a, T>(&mut self, from: &'a [T]) -> Option<&'a T> {
        from.get(usize::try_from(self.below(from.len() as u64)).unwrap_or(0))
    }

    /// Returns a test value: usually one of a few short words, and sometimes empty or arbitrary bytes.
    pub fn value(&mut self) -> Vec<u8> {
        const WORDS: [&str; 8] = ["a", "b", "ab", "milk", "milk\nbread", "0", "17", "{\"n\": 1}"];
        match self.below(8) {
            0 => Vec::new(),
            1 => (0..self.below(24)).map(|_| self.bits().to_le_bytes()[0]).collect(),
            _ => self.pick(&WORDS).map(|word| word.as_bytes().to_vec()).unwrap_or_default(),
        }
    }

    /// Returns a small JSON object. There are few names, so that objects share some fields and differ in others.
    pub(crate) fn json_object(&mut self) -> Vec<u8> {
        const VALUES: [&str; 10] = ["0", "1", "2", "3", "\"x\"", "null", "[1]", "[2]", "{\"x\":1}", "{\"y\":2}"];
        let mut fields = Vec::new();
        for name in ["a", "b", "n"] {
            if self.one_in(2) {
                fields.extend(self.pick(&VALUES).map(|value| format!("\"{name}\":{value}")));
            }
        }
        format!("{{{}}}", fields.join(",")).into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sequence_of_a_seed_matches_the_reference_values() {
        // The expected numbers are the reference output of the SplitMix64 generator for the seed 1234567.
        let mut random = Random::new(1_234_567);
        let numbers = [random.bits(), random.bits(), random.bits()];
        assert_eq!(numbers, [6_457_827_717_110_365_317, 3_203_168_211_198_807_973, 9_817_491_932_198_370_423]);
    }

    #[test]
    fn below_respects_its_bound_and_pick_handles_an_empty_slice() {
        let mut random = Random::new(7);
        assert!((0..1000).all(|_| random.below(3) < 3));
        assert_eq!((random.below(0), random.pick::<u8>(&[])), (0, None));
    }
}

use derive_more::{Debug, Display};
use serde::{Deserialize, Serialize};

/// A whole number from `MIN` to `MAX`, both included.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
#[debug("{_0}")]
#[serde(try_from = "u64", into = "u64")]
pub struct Count<const MIN: usize, const MAX: usize>(usize);

/// A number is out of bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{value} is not within {min} to {max}")]
pub struct CountError {
    /// The rejected number.
    pub value: u64,
    /// The smallest number allowed.
    pub min: usize,
    /// The largest number allowed.
    pub max: usize,
}

impl<const MIN: usize, const MAX: usize> Count<MIN, MAX> {
    /// The smallest count.
    pub const MIN: Self = Self(MIN);
    /// The largest count.
    pub const MAX: Self = Self(MAX);

    /// Returns a constant. A value out of bounds does not compile.
    pub const fn of<const VALUE: usize>() -> Self {
        const {
            assert!(
                MIN <= VALUE && VALUE <= MAX,
                "the number is out of its bounds"
            )
        };
        Self(VALUE)
    }

    /// Returns the number.
    pub const fn get(self) -> usize {
        self.0
    }
}

impl<const MIN: usize, const MAX: usize> TryFrom<usize> for Count<MIN, MAX> {
    type Error = CountError;

    fn try_from(value: usize) -> Result<Self, CountError> {
        Self::try_from(value as u64)
    }
}

impl<const MIN: usize, const MAX: usize> TryFrom<u64> for Count<MIN, MAX> {
    type Error = CountError;

    fn try_from(value: u64) -> Result<Self, CountError> {
        let (min, max) = (MIN, MAX);
        match usize::try_from(value) {
            Ok(count) if (min..=max).contains(&count) => Ok(Self(count)),
            _ => Err(CountError { value, min, max }),
        }
    }
}

impl<const MIN: usize, const MAX: usize> From<Count<MIN, MAX>> for u64 {
    fn from(count: Count<MIN, MAX>) -> Self {
        count.0 as u64
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn count_accepts_exactly_the_numbers_within_its_bounds(value in 0usize..40) {
            let count = Count::<10, 20>::try_from(value);
            prop_assert_eq!(count.is_ok(), (10..=20).contains(&value));
            let read: Result<Count<10, 20>, _> = serde_json::from_str(&value.to_string());
            prop_assert_eq!(read.ok(), count.ok());
            if let Ok(count) = count {
                prop_assert_eq!(serde_json::to_string(&count).unwrap(), value.to_string());
            }
        }
    }

    #[test]
    fn error_names_the_value_and_the_bounds() {
        let error = Count::<1, 16>::try_from(17_usize).unwrap_err();
        assert_eq!(error.to_string(), "17 is not within 1 to 16");
        let error = serde_json::from_str::<Count<1, 16>>("0").unwrap_err();
        assert_eq!(error.to_string(), "0 is not within 1 to 16");
    }
}

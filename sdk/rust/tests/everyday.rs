//! Compares the encodings of everyday types with their crates' own, on generated values.

#![cfg(all(feature = "chrono", feature = "rust_decimal"))]

use std::fmt::Debug;
use std::time::SystemTime;

use statehouse_guest::typed::chrono::{DateTime, NaiveDate, SecondsFormat, Utc};
use statehouse_guest::typed::codec::{Mode, decode, encode};
use statehouse_guest::typed::rust_decimal::Decimal;
use statehouse_guest::typed::{Key, Type};

/// Checks each value's text, both round trips, and that keys compare as the values do.
fn check<T: Key + Type + Ord + Debug>(values: impl Iterator<Item = T>, text: impl Fn(&T) -> String) {
    let mut keys = Vec::new();
    for value in values {
        let (json, mut key) = (encode(&value), Vec::new());
        assert_eq!(json, format!("{:?}", text(&value)));
        assert_eq!(decode::<T>(json.as_bytes(), Mode::Strict).map(|read| text(&read)), Ok(text(&value)));
        value.write_key(&mut key);
        assert_eq!(T::read_key(&mut &key[..]).as_ref(), Some(&value));
        keys.push((key, value));
    }
    keys.sort();
    assert!(keys.is_sorted_by(|a, b| a.0.cmp(&b.0) == a.1.cmp(&b.1)));
}

#[test]
fn dates_and_timestamps_agree_with_chrono() {
    check((1..=3_652_059).step_by(23).filter_map(NaiveDate::from_num_days_from_ce_opt), ToString::to_string);
    let times =
        (-6_000..25_000).filter_map(|step| DateTime::from_timestamp_micros(step * 10_000_019_000_250));
    check(times, |time| time.to_rfc3339_opts(SecondsFormat::AutoSi, true));
}

#[test]
fn decimals_agree_with_rust_decimal() {
    let powers = (0..29).map(|power| 10_i128.pow(power)).flat_map(|power| [power - 1, power, power + 1]);
    let mantissas = powers.chain([Decimal::MAX.mantissa()]).flat_map(|mantissa| [mantissa, -mantissa]);
    let scaled = |mantissa| (0..=28).map(move |scale| Decimal::from_i128_with_scale(mantissa, scale));
    check(mantissas.flat_map(scaled), ToString::to_string);
}

#[test]
fn values_that_do_not_fit_fail_by_name() {
    for json in ["79228162514264337593543950336", "0.00000000000000000000000000001"] {
        assert!(
            decode::<Decimal>(json.as_bytes(), Mode::Strict).unwrap_err().to_string().contains("28 digits")
        );
    }
    let error = decode::<SystemTime>(br#""1969-12-31T23:59:59Z""#, Mode::Strict).unwrap_err();
    assert!(error.to_string().contains("before 1970"));
    let panic = std::panic::catch_unwind(|| encode(&DateTime::<Utc>::MAX_UTC)).unwrap_err();
    assert!(panic.downcast::<String>().unwrap().contains("outside the years 1 to 9999"));
}

use super::*;
use proptest::prelude::*;

#[test]
fn parses_common_notations() {
    assert_eq!("500m".parse(), Ok(Cpu(500)));
    assert_eq!("0.5".parse(), Ok(Cpu(500)));
    assert_eq!(Cpu::from_cores(0.1), Ok(Cpu(100)));
    assert_eq!("256MiB".parse(), Ok(Bytes(256 << 20)));
    assert_eq!("1.5 GiB".parse(), Ok(Bytes(3 << 29)));
    assert_eq!("500MB".parse(), Ok(Bytes(500_000_000)));
    assert_eq!("1.5m".parse(), Ok(Millis(90_000)));
    assert_eq!("250ms".parse(), Ok(Millis(250)));
}

#[test]
fn rejects_invalid_input_with_a_reason() {
    let reason = |r: Result<Bytes, InvalidQuantity>| r.unwrap_err().to_string();
    assert_eq!(reason("-1MiB".parse()), "\"-1MiB\" is not an amount of memory: it is negative");
    assert!(reason("12 parsecs".parse()).contains("unknown unit \"parsecs\""));
    assert!(reason("99999999TiB".parse()).contains("too large"));
    assert!(reason("".parse()).contains("256MiB"));
    assert!(reason(Bytes::from_number(f64::NAN)).contains("finite"));
    assert!(Cpu::from_cores(-0.5).is_err());
    assert!("1.2.3".parse::<Cpu>().is_err());
}

proptest! {
    #[test]
    fn canonical_text_reads_back(n in 0..=Bytes::MAX.0) {
        prop_assert_eq!(Bytes(n).to_string().parse(), Ok(Bytes(n)));
        let cpu = Cpu(n % Cpu::MAX.0);
        prop_assert_eq!(cpu.to_string().parse(), Ok(cpu));
        let millis = Millis(n % Millis::MAX.0);
        prop_assert_eq!(millis.to_string().parse(), Ok(millis));
    }

    #[test]
    fn junk_never_panics(text in "\\PC*") {
        let _ = text.parse::<Bytes>();
        let _ = text.parse::<Cpu>();
        let _ = text.parse::<Millis>();
    }
}

#[test]
fn json_may_have_a_fraction_of_a_core() {
    assert_eq!(serde_json::from_str::<Cpu>("0.5").unwrap(), Cpu::from_millis(500));
    let error = serde_json::from_str::<Cpu>("{}").unwrap_err().to_string();
    assert!(error.contains("expected an amount of CPU"), "{error}");
}

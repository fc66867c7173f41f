//! The choice of a response's media type (RFC 9110, 12.5.1).

use http::{HeaderMap, header};

/// Returns the index of the alternative that `Accept` names with the highest weight, unless that is 0 or the weight of
/// `usual` is higher. Wildcards stand only for `usual`, because the alternatives change the form of the response.
pub(super) fn alternative(headers: &HeaderMap, usual: &str, alternatives: &[&str]) -> Option<usize> {
    let mut best = None;
    let mut usual_weight = None;
    let mut wildcard_weight = 0.0;
    let fields = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    for range in fields.flat_map(|field| field.split(',')) {
        let mut parts = range.split(';').map(str::trim);
        let name = parts.next().unwrap_or_default();
        let weight = parts.find_map(|part| part.strip_prefix(['q', 'Q'])?.strip_prefix('=')?.parse().ok());
        let weight: f32 = weight.unwrap_or(1.0);
        match alternatives.iter().position(|known| name.eq_ignore_ascii_case(known)) {
            Some(index) if weight > best.map_or(0.0, |(_, best)| best) => best = Some((index, weight)),
            None if name.eq_ignore_ascii_case(usual) => usual_weight = Some(weight),
            None if name == "*/*" => wildcard_weight = weight,
            _ => {}
        }
    }
    best.filter(|(_, weight)| *weight >= usual_weight.unwrap_or(wildcard_weight)).map(|(index, _)| index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weights_case_and_repeated_fields_decide() {
        let cases: [(&[&str], _); 8] = [
            (&[], None),
            (&["*/*"], None),
            (&["A/B, */*"], Some(0)),
            (&["a/b;q=0"], None),
            (&["a/b; q=0.5, usual/type"], None),
            (&["a/b;q=0.5, usual/type;q=0.1, */*"], Some(0)),
            (&["a/b;q=0.2, c/d;charset=utf-8;Q=0.3"], Some(1)),
            (&["text/html", "c/d"], Some(1)),
        ];
        for (fields, expected) in cases {
            let headers = fields.iter().map(|field| (header::ACCEPT, field.parse().unwrap())).collect();
            assert_eq!(alternative(&headers, "usual/type", &["a/b", "c/d"]), expected, "{fields:?}");
        }
    }
}

//! Draws ratios as bars on a logarithmic axis, so that half and double are equally long.

use crate::report::row_result::Comparison;

const WIDTH: usize = 820;
const LINE_HEIGHT: usize = 22;
/// The position of the first bar.
const TOP: usize = 64;
/// The position of the ratio 1.
const CENTRE: f64 = 500.0;
const PIXELS_PER_DOUBLING: f64 = 55.0;
/// The axis ends after this many doublings in each direction.
const DOUBLINGS: i32 = 4;

/// Returns an SVG image with a bar for each named comparison.
pub(crate) fn ratios(title: &str, bars: &[(&str, Comparison)]) -> String {
    let bottom = TOP + bars.len() * LINE_HEIGHT;
    let height = bottom + 10;
    let mut lines = vec![
        format!(
            r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" font-family="sans-serif" font-size="13">"#
        ),
        r#"<rect width="100%" height="100%" fill="white"/>"#.to_owned(),
        text(10.0, 22, "start", title),
    ];
    for ratio in (-DOUBLINGS..=DOUBLINGS).map(|power| 2_f64.powi(power)) {
        let x = position(ratio);
        lines.push(text(x, TOP - 12, "middle", &ratio.to_string()));
        lines.push(stroke((x, TOP - 6), (x, bottom), "lightgray", 1));
    }
    for (number, (name, bar)) in bars.iter().enumerate() {
        let y = TOP + number * LINE_HEIGHT + LINE_HEIGHT / 2;
        let label = format!("{name} / {}", bar.beside);
        let figure = format!("{:.2}", bar.ratio);
        let end = (position(bar.ratio), y);
        lines.push(text(10.0, y + 4, "start", &label));
        lines.push(stroke((CENTRE, y), end, "steelblue", 12));
        lines.push(text(position(f64::MAX) + 12.0, y + 4, "start", &figure));
    }
    lines.join("\n") + "\n</svg>\n"
}

fn position(ratio: f64) -> f64 {
    let limit = f64::from(DOUBLINGS);
    CENTRE + ratio.log2().clamp(-limit, limit) * PIXELS_PER_DOUBLING
}

fn text(x: f64, y: usize, anchor: &str, text: &str) -> String {
    format!(r#"<text x="{x:.0}" y="{y}" text-anchor="{anchor}">{text}</text>"#)
}

fn stroke((x1, y1): (f64, usize), (x2, y2): (f64, usize), colour: &str, width: u8) -> String {
    format!(r#"<path d="M{x1:.0} {y1}L{x2:.0} {y2}" stroke="{colour}" stroke-width="{width}"/>"#)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_and_double_are_equally_long_and_extremes_stay_on_the_axis() {
        assert_eq!(position(2.0) - CENTRE, CENTRE - position(0.5));
        assert_eq!(position(0.0), position(1.0 / 16.0));
        assert!(position(1e9) < WIDTH as f64);
    }
}

//! Suggestions for misspelled words.

/// Returns the word of `known` that is most similar to `word`, if at most a third of its letters
/// are wrong, missing, superfluous, or swapped with a neighbour.
pub(super) fn nearest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    known
        .into_iter()
        .map(|candidate| (distance(word, candidate), candidate))
        .filter(|(distance, candidate)| distance * 3 <= candidate.len().max(3))
        .min()
        .map(|(_, candidate)| candidate)
}

/// Levenshtein's distance, with swaps of neighbours.
fn distance(a: &str, b: &str) -> usize {
    // Words from a file may have any length. Only this many characters are compared.
    const MAX_CHARS: usize = 64;
    let a: Vec<char> = a.chars().take(MAX_CHARS).collect();
    let b: Vec<char> = b.chars().take(MAX_CHARS).collect();
    let mut rows = vec![vec![0; b.len() + 1]; a.len() + 1];
    for (i, row) in rows.iter_mut().enumerate() {
        row[0] = i;
    }
    rows[0] = (0..=b.len()).collect();
    for i in 1..=a.len() {
        for j in 1..=b.len() {
            let replaced = rows[i - 1][j - 1] + usize::from(a[i - 1] != b[j - 1]);
            let mut best = replaced.min(rows[i - 1][j] + 1).min(rows[i][j - 1] + 1);
            if i > 1 && j > 1 && a[i - 1] == b[j - 2] && a[i - 2] == b[j - 1] {
                best = best.min(rows[i - 2][j - 2] + 1);
            }
            rows[i][j] = best;
        }
    }
    rows[a.len()][b.len()]
}

#[cfg(test)]
mod tests {
    use super::nearest;

    #[test]
    fn typing_errors_are_recognized_and_other_words_are_not() {
        let known = ["journal.segment_bytes", "raft.heartbeat_ms", "listen"];
        let check = |word: &str, expect: Option<&str>| assert_eq!(nearest(word, known), expect, "{word}");
        check("journal.segment_byte", Some("journal.segment_bytes"));
        check("raft.haertbeat_ms", Some("raft.heartbeat_ms"));
        check("lisent", Some("listen"));
        check("colour", None);
        check("", None);
        check(&"x".repeat(100_000), None);
    }
}

//! [`Name`] splits an identifier into words, and compares words regardless of singular or plural.
//! The sibling modules add their predicates to it.

/// The name of a method, a message or a field, as lower-case words without digits.
#[derive(Clone, Debug)]
pub(crate) struct Name(pub(super) Vec<String>);

/// Returns a stem that a word's singular and plural share: "entr" for both "entry" and "entries".
pub(super) fn stem(word: &str) -> &str {
    word.trim_end_matches(['s', 'e', 'y', 'i'])
}

pub(super) fn is_plural(word: &str) -> bool {
    word.ends_with('s') && !word.ends_with("ss") && !word.ends_with("us")
}

pub(super) fn is_among(word: &str, words: &[&str]) -> bool {
    words.iter().any(|known| stem(known) == stem(word))
}

impl Name {
    pub(crate) fn of(name: &str) -> Self {
        let letters: Vec<char> = name.chars().collect();
        let mut spaced = String::new();
        for (i, letter) in letters.iter().enumerate() {
            let after_lower = i > 0 && letters[i - 1].is_lowercase();
            // "MGet" has two words, and "IDs" one.
            let rest = letters[i + 1..].iter().take_while(|it| it.is_lowercase());
            let begins_word = !matches!(&*rest.collect::<String>(), "" | "s");
            if letter.is_uppercase() && (after_lower || begins_word) {
                spaced.push(' ');
            }
            spaced.push(letter.to_ascii_lowercase());
        }
        let words = spaced.split(|letter: char| !letter.is_alphabetic());
        Self(words.filter(|it| !it.is_empty()).map(Into::into).collect())
    }

    pub(super) fn words(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// Returns whether the name has one of `words`, in the singular or the plural.
    pub(crate) fn has(&self, words: &[&str]) -> bool {
        self.words().any(|word| is_among(word, words))
    }

    /// Returns whether the name has one of `words` in exactly that form, so a plural does not match
    /// its singular.
    pub(crate) fn has_word(&self, words: &[&str]) -> bool {
        self.words().any(|word| words.contains(&word))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn has_only(&self, words: &[&str]) -> bool {
        self.words().all(|word| is_among(word, words))
    }

    pub(crate) fn shares_word_with(&self, other: &Self) -> bool {
        self.words().any(|word| other.has(&[word]))
    }

    /// Returns whether the name has the last word of `other`.
    pub(crate) fn has_end_of(&self, other: &Self) -> bool {
        self.has(other.words().next_back().as_slice())
    }

    pub(crate) fn ends_in_one_of(&self, words: &[&str]) -> bool {
        self.words()
            .next_back()
            .is_some_and(|last| words.contains(&last))
    }

    pub(crate) fn without(&self, words: &[&str]) -> Self {
        let others = self.0.iter().filter(|word| !is_among(word, words));
        Self(others.cloned().collect())
    }

    pub(crate) fn is_one_word(&self) -> bool {
        self.0.len() == 1
    }

    /// Returns whether this name has a plural word that also occurs in `other`, in either number.
    pub(crate) fn has_plural_of(&self, other: &Self) -> bool {
        let mut plurals = self.words().filter(|word| is_plural(word));
        plurals.any(|plural| other.has(&[plural]))
    }

    /// Returns whether the two names are equal, ignoring plurals.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        self.words().map(stem).eq(other.words().map(stem))
    }

    /// Returns whether the name ends in `other`, ignoring plurals: `user_ids` ends in `id`.
    pub(crate) fn ends_in(&self, other: &Self) -> bool {
        let mut pairs = self.words().rev().zip(other.words().rev());
        (1..=self.0.len()).contains(&other.0.len()) && pairs.all(|(a, b)| stem(a) == stem(b))
    }

    /// Returns the name prefixed with the last word of `owner`: `user_id` for the `id` of a `User`.
    pub(crate) fn of_owner(&self, owner: &Self) -> Self {
        Self(owner.0.last().into_iter().chain(&self.0).cloned().collect())
    }
}

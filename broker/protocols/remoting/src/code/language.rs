//! Languages of clients and servers.

/// Language of a peer. The JSON header carries its name, the binary header its number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LanguageCode(pub u8);

/// Names of the languages; the index is the number.
const LANGUAGES: [&str; 14] = [
    "JAVA", "CPP", "DOTNET", "PYTHON", "DELPHI", "ERLANG", "RUBY", "OTHER", "HTTP", "GO", "PHP",
    "OMS", "RUST", "NODE_JS",
];

impl LanguageCode {
    /// Java; also the meaning of an absent field.
    pub const JAVA: Self = Self(0);
    /// C++.
    pub const CPP: Self = Self(1);
    /// .NET.
    pub const DOTNET: Self = Self(2);
    /// Python.
    pub const PYTHON: Self = Self(3);
    /// Anything without a number of its own.
    pub const OTHER: Self = Self(7);
    /// Go.
    pub const GO: Self = Self(9);
    /// Rust, the language of this project.
    pub const RUST: Self = Self(12);
    /// Node.js.
    pub const NODE_JS: Self = Self(13);

    /// Returns the name on the wire; a number without a name is `OTHER`.
    #[must_use]
    pub fn name(self) -> &'static str {
        LANGUAGES
            .get(usize::from(self.0))
            .copied()
            .unwrap_or("OTHER")
    }

    /// Returns the language with the given name; an unknown name is `OTHER`.
    #[must_use]
    pub fn from_name(name: &str) -> Self {
        let first = name.bytes().next();
        let number = LANGUAGES
            .iter()
            .position(|known| known.bytes().next() == first && *known == name);
        number
            .and_then(|number| u8::try_from(number).ok())
            .map_or(Self::OTHER, Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn languages_go_both_ways() {
        for number in 0..14 {
            let language = LanguageCode(number);
            assert_eq!(LanguageCode::from_name(language.name()), language);
        }
        assert_eq!(LanguageCode(200).name(), "OTHER");
        assert_eq!(LanguageCode::from_name("COBOL"), LanguageCode::OTHER);
    }
}

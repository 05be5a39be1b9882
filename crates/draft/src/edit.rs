//! Edits the text of a policy, and keeps its comments and layout.

#!/usr/bin/env bash
# Builds the documentation as a book with mdBook, which it installs into target/tools if it is missing (some minutes).

. "$(dirname "$0")/lib/common.sh"

for tool in mdbook@0.5.4 mdbook-mermaid@0.17.1; do
    have "${tool%@*}" || cargo install --locked --quiet --root "$target/tools" "$tool"
done

# The book's source has the same folders as the project, so that all links work.
source=$target/book-source
rm -rf "$source" "$target/book"
mkdir -p "$source/src"
cp docs/book.toml "$source"
project_files '*' | xargs --delimiter='\n' cp --parents --target-directory="$source/src"
sed 's|](|](docs/|; s|](docs/\.\./|](|' docs/SUMMARY.md >"$source/src/SUMMARY.md"
mdbook-mermaid install "$source"
mdbook build "$source" --dest-dir "$target/book"
say "the book is $target/book/index.html"

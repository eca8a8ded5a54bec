package backend

// WorthPreparing is a comment that marks a frequent SQL statement, which finds all its rows by key.
const WorthPreparing = "/* by key */ "

"""The pages that a node serves at `/app`: ES modules in `static/`, served as they are written."""

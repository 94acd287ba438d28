"""The entry point for `python -m cli`, which is equivalent to `medlock`."""

from cli.main import main

if __name__ == "__main__":
    main()

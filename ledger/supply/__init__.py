"""Rules for the medical supply chain: products, items, custody, the cold chain and recalls."""

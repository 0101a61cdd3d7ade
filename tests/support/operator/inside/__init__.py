"""What runs in the product's processes. It must work with each version that a history can use."""

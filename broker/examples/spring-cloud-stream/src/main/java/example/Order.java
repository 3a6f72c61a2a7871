package example;

/** Travels as JSON. */
public record Order(String id, String item) {}

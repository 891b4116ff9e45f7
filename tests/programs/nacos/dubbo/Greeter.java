package example;

/** The interface that the provider exports and the consumer calls. */
public interface Greeter {
    String greet(String name);
}

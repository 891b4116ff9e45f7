import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.cloud.context.environment.EnvironmentChangeEvent;
import org.springframework.context.event.EventListener;
import org.springframework.core.env.Environment;

/** Prints the value of `data` once at the start and after each change that it is told of. */
@EnableAutoConfiguration
public class Application {
    private final Environment environment;

    Application(Environment environment) {
        this.environment = environment;
        show();
    }

    @EventListener(EnvironmentChangeEvent.class)
    void show() {
        System.out.println("data: " + environment.getProperty("data"));
    }

    public static void main(String[] arguments) throws InterruptedException {
        SpringApplication.run(Application.class, arguments);
        Thread.currentThread().join();
    }
}

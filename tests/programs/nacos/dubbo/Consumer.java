package example;

import org.apache.dubbo.config.ReferenceConfig;
import org.apache.dubbo.config.RegistryConfig;
import org.apache.dubbo.config.bootstrap.DubboBootstrap;
import org.apache.dubbo.rpc.RpcException;

/** Keeps calling the greeter, and prints each result. The argument is the registry's URL. */
public class Consumer {
    public static void main(String[] arguments) throws InterruptedException {
        var reference = new ReferenceConfig<Greeter>();
        reference.setInterface(Greeter.class);
        reference.setCheck(false);
        DubboBootstrap.getInstance()
                .application("visitor")
                .registry(new RegistryConfig(arguments[0]))
                .reference(reference)
                .start();
        while (true) {
            try {
                System.out.println("result: " + reference.get().greet("hello"));
            } catch (RpcException error) {
                System.out.println("result: " + (error.isForbidden() ? "no provider" : "failure"));
            }
            Thread.sleep(200);
        }
    }
}
